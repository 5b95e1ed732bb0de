// Compares a fuzz target's results, as lines of JSON on the standard input, with those of its model.
// It counts each class of difference, and fails if one is unexplained. See .ci/fuzz-compare.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"maps"
	"os"
	"slices"
	"strings"
)

// What Conclave has made of one input.
type verdict struct {
	Input  string // A duration, a URL, or the dialed host, which is empty for a client's certificate.
	Error  string // Empty if the input is accepted.
	Result string // Nanoseconds, the canonical URL, or the common name.

	Leaf                 []byte
	Intermediates, Roots [][]byte
	ParsedRoots          [][]byte // The roots that Conclave does not skip.
	Now                  int64
}

const (
	bothAccept = "agree: both accept, with the same result"
	bothReject = "agree: both reject"
)

// Each returns the class of an input, or else an error with the model's result.
var models = map[string]func(verdict) (string, error){
	"certificates": compareChain,
	"duration":     compareDuration,
	"postgres_url": compareURL,
}

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 || models[os.Args[1]] == nil {
		log.Fatal("expected one of ", slices.Sorted(maps.Keys(models)))
	}
	counts, unexplained := map[string]int{}, 0
	for lines := json.NewDecoder(os.Stdin); ; {
		var ours verdict
		if err := lines.Decode(&ours); err == io.EOF {
			break
		} else if err != nil {
			log.Fatal(err)
		}
		class, err := models[os.Args[1]](ours)
		if err != nil {
			unexplained++
			log.Printf("%q: Conclave: %q %q; model: %v", ours.Input, ours.Result, ours.Error, err)
			continue
		}
		counts[class]++
	}
	for _, class := range slices.Sorted(maps.Keys(counts)) {
		fmt.Printf("%-13s %5d  %s\n", os.Args[1], counts[class], class)
	}
	if unexplained > 0 {
		log.Fatal(unexplained, " differences are unexplained")
	} else if counts[bothAccept] == 0 {
		log.Fatal("the corpus has no valid input; first run: .ci/fuzz run 60 ", os.Args[1])
	}
}

func containsAny(text string, parts ...string) bool {
	return slices.ContainsFunc(parts, func(part string) bool { return strings.Contains(text, part) })
}
