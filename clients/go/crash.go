package conclave

import (
	"fmt"
	"path"
	"reflect"
	"runtime"
	"strings"
	"time"
)

const (
	// containMax is how long the methods of a handler's error may take.
	containMax = 5 * time.Second
	// placeFrames is how many frames a place has.
	placeFrames = 3
	// printDepthMax is the nesting from which a value is taken to contain itself.
	printDepthMax = 100
)

// crash describes code of the application that did not return.
type crash struct {
	// panicked is nil if the code ended its goroutine, or hangs.
	panicked any
	isHung   bool
	// place has a line for each of the innermost frames.
	place string
}

// newCrash takes the result of recover, and must be called before the deferred function returns.
func newCrash(panicked any) *crash {
	var counters [128]uintptr
	frames := runtime.CallersFrames(counters[:runtime.Callers(0, counters[:])])
	var lines []string
	for frame, more := frames.Next(); more; frame, more = frames.Next() {
		if frame.Function == "runtime.gopanic" || frame.Function == "runtime.Goexit" {
			lines = nil // The first panic counts, since middleware may have recovered and repeated it.
		} else if len(lines) < placeFrames && isApplication(frame.Function) {
			function, file := cut(path.Base(frame.Function), 60), cut(path.Base(frame.File), 40)
			lines = append(lines, fmt.Sprintf("\n  at %s (%s:%d)", function, file, frame.Line))
		}
	}
	return &crash{panicked: panicked, place: strings.Join(lines, "")}
}

func isApplication(function string) bool {
	isIn := func(prefix string) bool { return strings.HasPrefix(function, prefix) }
	return !isIn("runtime.") && !isIn("internal/") && !isIn(reflect.TypeFor[crash]().PkgPath()+".")
}

func (c *crash) message() string {
	if c.isHung {
		return "the handler returned an error whose Error method hangs"
	} else if c.panicked == nil {
		return "the handler exited without returning"
	} else if isPrintable(c.panicked) {
		if text, crashed := contain(func() string { return fmt.Sprint(c.panicked) }); crashed == nil {
			return "the handler panicked: " + text
		}
	}
	return fmt.Sprintf("the handler panicked: a %T that cannot be printed", c.panicked)
}

// isPrintable detects a value with which fmt would overflow the stack, which ends the program.
func isPrintable(value any) bool {
	switch value.(type) {
	case error, fmt.Stringer:
		return true
	}
	return isShallow(reflect.Indirect(reflect.ValueOf(value)), printDepthMax) // fmt follows no further pointer.
}

func isShallow(value reflect.Value, depth int) bool {
	switch value.Kind() {
	case reflect.Interface:
		return isShallow(value.Elem(), depth)
	case reflect.Struct:
		for _, field := range value.Fields() {
			if !isShallow(field, depth) {
				return false
			}
		}
	case reflect.Map, reflect.Slice, reflect.Array:
		for _, member := range value.Seq2() {
			if depth == 0 || !isShallow(member, depth-1) {
				return false
			}
		}
	}
	return true
}

// contain calls code that may panic, end its goroutine or hang. The result is then zero.
func contain[T any](call func() T) (none T, _ *crash) {
	var result T
	ended := make(chan *crash, 1)
	go func() {
		hasReturned := false
		defer func() {
			if !hasReturned {
				ended <- newCrash(recover())
			}
		}()
		result, hasReturned = call(), true
		ended <- nil
	}()
	select {
	case crashed := <-ended:
		return result, crashed
	case <-time.After(containMax):
		return none, &crash{isHung: true}
	}
}

// ignorePanic must be deferred.
func ignorePanic() { _ = recover() }
