// Package conclavetest starts real Conclave clusters for tests ([NewClient], [Start]), and runs a queue's jobs
// without their delays ([Drain]). For unit tests without a cluster, it builds
// jobs ([NewAttempt]), locks ([NewLock]), leaderships ([NewLeadership]) and slots ([NewSlot]).
package conclavetest

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/internal/stepping"
)

const (
	startTimeout = time.Minute
	stopTimeout  = 15 * time.Second
	portAttempts = 10
)

// script runs once the cluster is ready. It ends when its input closes, so the cluster also stops
// if the test process is killed.
const script = `env | grep '^CONCLAVE_'; echo started; exec cat`

var (
	errPortInUse = errors.New("a port is in use")
	markAsTest   = stepping.MarkAsTest.(func(*conclave.Config))
)

// Options configures a cluster.
type Options struct {
	// Nodes is the number of members, at most 5; the default is one.
	Nodes int
	// TLS enables TLS with generated certificates, and requires a client certificate.
	TLS bool
}

// Cluster is a running `conclave dev`, whose data is removed when it stops.
type Cluster struct {
	// Config reaches the cluster, even if CONCLAVE_NAMESPACE is set.
	Config conclave.Config
	// Env holds the variables, as NAME=VALUE, with which other processes reach the cluster.
	Env []string

	command *exec.Cmd
	input   io.Closer
	cancel  context.CancelFunc
}

// NewClient starts an empty server for this test alone, as [Start] does, and returns a client of it.
func NewClient(t testing.TB) *conclave.Client {
	t.Helper()
	return Start(t, Options{}).Client(t)
}

// Start starts a cluster on free ports and stops it when the test ends. The server is the program
// named by CONCLAVE_BINARY, or else conclave on the PATH.
func Start(t testing.TB, options Options) *Cluster {
	t.Helper()
	cluster, err := Launch(options)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Stop)
	return cluster
}

// Launch is like [Start] for a cluster that tests share, as in TestMain. The caller must stop it.
func Launch(options Options) (cluster *Cluster, err error) {
	binary, err := exec.LookPath(cmp.Or(os.Getenv("CONCLAVE_BINARY"), "conclave"))
	if err != nil {
		return nil, fmt.Errorf("conclavetest: put conclave on the PATH or set CONCLAVE_BINARY: %w", err)
	}
	// The members' ports are at fixed distances, so the system cannot choose them.
	for range portAttempts {
		if cluster, err = launch(binary, 10_000+2*rand.N(1_300), options); !errors.Is(err, errPortInUse) {
			break
		}
	}
	return cluster, err
}

func launch(binary string, port int, options Options) (*Cluster, error) {
	args := []string{"dev", "--nodes", strconv.Itoa(cmp.Or(options.Nodes, 1)), "--port", strconv.Itoa(port)}
	if options.TLS {
		args = append(args, "--tls")
	}
	ctx, cancel := context.WithCancel(context.Background())
	command := exec.CommandContext(ctx, binary, append(args, "--", "sh", "-c", script)...)
	command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
	command.WaitDelay = stopTimeout
	// Settings for another cluster must not reach this one.
	command.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		return strings.HasPrefix(variable, "CONCLAVE_") || strings.HasPrefix(variable, "ETCD_")
	})
	var log strings.Builder
	command.Stderr = &log
	input, inputErr := command.StdinPipe()
	output, outputErr := command.StdoutPipe()
	if err := errors.Join(inputErr, outputErr, command.Start()); err != nil {
		cancel()
		return nil, fmt.Errorf("conclavetest: cannot run %s: %w", binary, err)
	}
	c := &Cluster{command: command, input: input, cancel: cancel}
	markAsTest(&c.Config)
	defer time.AfterFunc(startTimeout, cancel).Stop()
	if err := c.readSettings(output); err != nil {
		c.Stop()
		if strings.Contains(log.String(), "in use") {
			err = errPortInUse
		}
		return nil, fmt.Errorf("conclavetest: the cluster did not start: %w\n%s", err, log.String())
	}
	return c, nil
}

func (c *Cluster) readSettings(output io.Reader) (err error) {
	settings := map[string]string{}
	for lines := bufio.NewScanner(output); lines.Scan(); {
		if name, value, _ := strings.Cut(lines.Text(), "="); strings.HasPrefix(name, "CONCLAVE_") {
			settings[name], c.Env = value, append(c.Env, lines.Text())
		} else if name == "started" {
			c.Config.Endpoints = strings.Split(settings["CONCLAVE_ENDPOINTS"], ",")
			if ca := settings["CONCLAVE_CACERT"]; ca != "" {
				c.Config.TLS, err = conclave.LoadTLS(ca, settings["CONCLAVE_CERT"], settings["CONCLAVE_KEY"])
			}
			return err
		}
	}
	return errors.New("conclave dev exited or timed out")
}

// Client returns a new client of the cluster, which is closed when the test ends.
func (c *Cluster) Client(t testing.TB) *conclave.Client {
	t.Helper()
	client, err := conclave.Connect(c.Config)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() }) // The test may have stopped the cluster.
	return client
}

// PID returns the process ID of `conclave dev`. The members are its children.
func (c *Cluster) PID() int { return c.command.Process.Pid }

// Stop stops the cluster and waits until it has exited.
func (c *Cluster) Stop() {
	defer c.cancel()
	defer time.AfterFunc(stopTimeout, c.cancel).Stop()
	_ = c.input.Close()
	_ = c.command.Wait() // A test may kill members, so the exit code means nothing.
}
