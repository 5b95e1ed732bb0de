package examples

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"conclave.example/conclave/conclavetest"
)

// readmeImports has those that the text tells the reader to add.
const readmeImports = `"bytes"; "errors"; "log"; "net/http"; "strconv"; "time"`

func TestReadme(t *testing.T) {
	t.Parallel()
	blocks, directory := blocksOf(t, "../README.md", "go"), t.TempDir()
	code, test := strings.Join(blocks[:len(blocks)-1], "\n"), blocks[len(blocks)-1]
	code = strings.Replace(code, `"log"`, readmeImports, 1)
	webhookTest, err := os.ReadFile("testdata/webhooks_test.go")
	ok(t, err)
	runGo(t, "test", "-vet=off", "-count=1", "-timeout=2m", write(t, directory, "main.go", code),
		write(t, directory, "main_test.go", test), write(t, directory, "webhooks_test.go", string(webhookTest)))

	const chosen = `map[string]func(context.Context, *conclave.Client) error{"run": run, "export": export, "lead": lead, "stamp": stamp}[os.Args[1]]`
	app := build(t, strings.NewReplacer("= run(", "= "+chosen+"(", `"log"`, `"log"; "os"`).Replace(code))
	cluster := conclavetest.Start(t, conclavetest.Options{})
	checkWorker(t, cluster, app, "run")
	checkLock(t, cluster, app, "run")
	checkLeader(t, cluster, app, "lead")
	exporter := start(t, cluster, app, "export")
	exporter.await("done \n")
	exporter.terminate()
	start(t, cluster, app, "stamp").await("was issued")
}

// referenceGivens is what the snippets of the reference take for granted.
const referenceGivens = `package reference

import (
	"context"
	"fmt"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavepb"
	"conclave.example/conclave/conclavetest"
)

var (
	t                                *testing.T
	ctx                              context.Context
	err                              error
	client                           *conclave.Client
	lock                             *conclave.Lock
	handler                          conclave.Handler
	mail, events, index, pages       conclave.Queue
	address, account, document       string
	number                           uint64
	body, debit, text, first, second []byte
	migrate, serve                   func(context.Context, uint64) error
	processBatch, flush              func(context.Context, ...any) error
	send                             func(context.Context, []byte) ([]byte, error)
	deliver                          func(context.Context, string) (string, error)
)
`

func TestReferenceHasNoTypeErrors(t *testing.T) {
	t.Parallel()
	code := referenceGivens
	for _, block := range blocksOf(t, "../REFERENCE.md", "go") {
		code += "func _() error {\n" + block + "return nil\n}\n"
	}
	// The build fails, since the snippets name results that they do not use.
	output, _ := exec.CommandContext(t.Context(), "go", "build", "-gcflags=-e", write(t, t.TempDir(), "reference.go", code)).CombinedOutput()
	for line := range strings.Lines(string(output)) {
		if !strings.HasPrefix(line, "#") && !strings.Contains(line, "declared and not used") {
			t.Error(line)
		}
	}
}
