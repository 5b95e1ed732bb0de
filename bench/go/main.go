// Command go-bench puts a load on running servers, and prints what it has measured. Each of its
// commands says how to call it. `.ci/tools go-bench` builds it.
package main

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
)

var commands = map[string]func(arguments []string){
	"backlog":    benchBacklog,
	"fill":       benchFill,
	"keys":       benchKeys,
	"latency":    benchLatency,
	"locks":      benchLocks,
	"pages":      benchPages,
	"progress":   benchProgress,
	"queue":      benchQueue,
	"shared":     benchShared,
	"tenants":    benchTenants,
	"timestamps": benchTimestamps,
	"watchers":   benchWatchers,
}

func main() {
	if len(os.Args) < 2 || commands[os.Args[1]] == nil {
		names := slices.Sorted(maps.Keys(commands))
		fmt.Fprintf(os.Stderr, "usage: go-bench %s ARGUMENT...\n", strings.Join(names, "|"))
		os.Exit(2)
	}
	commands[os.Args[1]](os.Args[2:])
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}
