package examples

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"conclave.example/conclave/conclavetest"
)

// program runs the example that its argument names, with what the examples take for granted.
const program = `package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclaveotel"
)

var _, _, _ = conclaveotel.Instrument, errors.Is, time.Sleep
var ctx, stop = signal.NotifyContext(context.Background(), syscall.SIGTERM)
var examples = map[string]func(*conclave.Client) error{}

func deploy(ctx context.Context, token uint64) error {
	fmt.Println("deploying with token", token)
	return ctx.Err()
}

// send stops the worker after its first job.
func send(context.Context, []byte) error {
	stop()
	return nil
}

func main() {
	client, err := conclave.Connect(conclave.Config{})
	if err == nil {
		defer client.Close()
		err = examples[os.Args[1]](client)
	}
	if err != nil {
		log.Fatal(err)
	}
}
`

// example wraps a code block, which must declare err. The inner scope lets it declare client, too.
const example = `
func init() {
	examples[%q] = func(client *conclave.Client) error {
		{
			%s
			return err
		}
	}
}
`

// codeBlocks returns the Go blocks of the repository's README and guides, by a name for each.
func codeBlocks(t *testing.T) map[string]string {
	pages, _ := filepath.Glob("../../../docs/guides/*.md") // Fails only for a bad pattern.
	blocks := map[string]string{}
	for _, page := range append(pages, "../../../README.md") {
		for i, block := range blocksOf(t, page, "go") {
			if !strings.HasPrefix(block, "package ") { // Complete files have their own tests.
				blocks[fmt.Sprintf("%s#%d", filepath.Base(page), i+1)] = block
			}
		}
	}
	if blocks["README.md#1"] == "" || blocks["locks.md#1"] == "" {
		t.Fatal("the examples were not found")
	}
	return blocks
}

// terminator is the output of an example that runs until SIGTERM, and sends that once it prints.
type terminator struct{ command *exec.Cmd }

func (t terminator) Write(output []byte) (int, error) {
	_ = t.command.Process.Signal(syscall.SIGTERM) // It may have exited after an earlier one.
	return len(output), nil
}

func TestGuidesRun(t *testing.T) {
	t.Parallel()
	blocks, code := codeBlocks(t), program
	for name, block := range blocks {
		code += fmt.Sprintf(example, name, block)
	}
	binary := filepath.Join(t.TempDir(), "guides")
	if err := os.WriteFile(binary+".go", []byte(code), 0o600); err != nil {
		t.Fatal(err)
	}
	// Only that module has both the client and OpenTelemetry.
	if output, err := exec.CommandContext(t.Context(), "go", "-C", "../conclaveotel", "build", "-o", binary, binary+".go").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}

	cluster := conclavetest.Start(t, conclavetest.Options{})
	for name, block := range blocks {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()
			run := func() {
				command := exec.CommandContext(ctx, binary, name)
				command.Env = cluster.Env
				var stderr bytes.Buffer
				command.Stderr = &stderr
				if strings.Contains(block, "SIGTERM") {
					command.Stdout = terminator{command}
				}
				if err := command.Run(); err != nil {
					t.Errorf("%v: %s", err, &stderr)
				}
			}
			var other sync.WaitGroup
			if strings.Contains(block, "In each of two processes") {
				other.Go(run)
			}
			run()
			other.Wait()
		})
	}
	checkLeader(t, cluster, binary, "elections.md#1")
	checkSlots(t, cluster, binary, "slots.md#1")
	checkLock(t, cluster, binary, "locks.md#1")
}
