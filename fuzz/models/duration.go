package main

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"
)

var (
	number = regexp.MustCompile(`[0-9.]+`)
	days   = regexp.MustCompile(`[0-9.]+d`)
)

func compareDuration(ours verdict) (string, error) {
	theirs, err := time.ParseDuration(ours.Input)
	switch {
	case ours.Error != "" && err != nil:
		return bothReject, nil
	case ours.Error != "" && strings.ContainsAny(ours.Input[:1], "+-"):
		return "only Go accepts: a sign", nil
	case ours.Error != "":
		return "", fmt.Errorf("%v", theirs)
	case err == nil && ours.Result == fmt.Sprint(theirs.Nanoseconds()):
		return bothAccept, nil
	}

	// Go checks the value of the extensions too, once they are written in its syntax.
	plain := strings.Join(strings.Fields(ours.Input), "")
	plain = days.ReplaceAllStringFunc(plain, func(it string) string {
		return strings.Repeat(strings.Replace(it, "d", "h", 1), 24)
	})
	theirs, err = time.ParseDuration(plain)
	nanos, _ := strconv.ParseFloat(ours.Result, 64)
	// Go cuts each number off at a nanosecond. Conclave rounds it, and keeps about 15 digits.
	tolerance := float64(len(number.FindAllString(plain, -1))) + nanos*1e-15
	switch {
	case err != nil && nanos+tolerance >= math.MaxInt64:
		return "only Conclave accepts: more than 292 years", nil
	case err != nil || math.Abs(nanos-float64(theirs)) > tolerance:
		return "", fmt.Errorf("%d %v", theirs, err)
	case plain != ours.Input:
		return "only Conclave accepts: days or spaces", nil
	}
	return "results differ: by a nanosecond for each number, or in the 16th digit", nil
}
