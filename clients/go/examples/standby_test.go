package examples

import (
	"bufio"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"conclave.example/conclave/conclavetest"
)

const standbyPage = "../../../docs/guides/standby.md"

func findProgram(t *testing.T, name string) string {
	binary, err := exec.LookPath(name)
	if err != nil && os.Getenv("CI") == "" {
		t.Skip("needs", name, "on the PATH")
	}
	ok(t, err)
	return binary
}

const nginxConfig = `daemon off; master_process off; pid nginx.pid; events {}
http {
	access_log off;
	client_body_temp_path t1; proxy_temp_path t2; fastcgi_temp_path t3; uwsgi_temp_path t4; scgi_temp_path t5;
	%s
}`

// balancerCommand returns the command that runs haproxy or nginx with the guide's configuration.
func balancerCommand(t *testing.T, name string, at [3]string) []string {
	ports := strings.NewReplacer("127.0.0.1:8080", at[0], "127.0.0.1:8081", at[1], "127.0.0.1:8082", at[2])
	binary, directory, config := findProgram(t, name), t.TempDir(), ports.Replace(blocksOf(t, standbyPage, name)[0])
	if name == "haproxy" {
		return []string{binary, "-f", write(t, directory, "haproxy.cfg", config)}
	}
	return []string{binary, "-p", directory, "-e", "stderr", "-c", write(t, directory, "nginx.conf", fmt.Sprintf(nginxConfig, config))}
}

// freeAddresses returns ports below the range from which outgoing connections take theirs.
func freeAddresses(t *testing.T) (addresses [3]string) {
	for found, attempts := 0, 0; found < len(addresses); attempts++ {
		listener, err := net.Listen("tcp", fmt.Sprintf("127.0.0.1:%d", 13_000+rand.N(7_000)))
		if err != nil && attempts < 100 {
			continue
		}
		ok(t, err)
		defer listener.Close()
		addresses[found] = listener.Addr().String()
		found++
	}
	return addresses
}

// send sends a request, even to a paused process. receive returns the status 0 if there is no response.
func send(address, request string) (receive func() (status int, body string)) {
	conn, err := net.DialTimeout("tcp", address, patience)
	if err != nil {
		return func() (int, string) { return 0, "" }
	}
	_ = conn.SetDeadline(time.Now().Add(patience))
	fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: tickets\r\nContent-Length: 0\r\n\r\n", request)
	return func() (int, string) {
		defer conn.Close()
		response, err := http.ReadResponse(bufio.NewReader(conn), nil)
		if err != nil {
			return 0, ""
		}
		body, _ := io.ReadAll(response.Body)
		return response.StatusCode, string(body)
	}
}

func expectStandby(t *testing.T, address string, afterSending func()) {
	t.Helper()
	responses := []func() (int, string){send(address, "GET /active"), send(address, "POST /tickets")}
	afterSending()
	for _, receive := range responses {
		if status, body := receive(); status != http.StatusServiceUnavailable {
			t.Fatalf("a standby responded with %d %s", status, body)
		}
	}
}

// callers take tickets through the load balancer.
type callers struct {
	t       *testing.T
	address string

	mu       sync.Mutex
	terms    map[int]uint64 // by ticket
	statuses map[int]int
}

// take returns the term of a new ticket, or 0.
func (c *callers) take() (term uint64) {
	status, body := send(c.address, "POST /tickets")()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.statuses[status]++; status == http.StatusOK {
		var ticket int
		if _, err := fmt.Sscanf(body, "ticket %d in term %d", &ticket, &term); err != nil || c.terms[ticket] != 0 {
			c.t.Errorf("%q is no new ticket", body)
		}
		c.terms[ticket] = term
	}
	return term
}

// during keeps requests in flight while event runs, and returns the counts of their statuses.
func (c *callers) during(event func()) map[int]int {
	c.statuses = map[int]int{}
	var isOver atomic.Bool
	var running sync.WaitGroup
	defer running.Wait()
	defer isOver.Store(true)
	for range 4 {
		running.Go(func() {
			for !isOver.Load() {
				if c.take() == 0 {
					time.Sleep(10 * time.Millisecond)
				}
			}
		})
	}
	eventually(c.t, "a ticket", func() bool { return c.take() != 0 })
	event()
	return c.statuses
}

func (c *callers) expectTermsInOrder() {
	var last uint64
	for _, ticket := range slices.Sorted(maps.Keys(c.terms)) {
		if c.terms[ticket] < last {
			c.t.Fatalf("ticket %d was issued in term %d, after term %d", ticket, c.terms[ticket], last)
		}
		last = c.terms[ticket]
	}
}

// expectNoneBroken fails unless each request has got a ticket, or the status that is safe to repeat.
func expectNoneBroken(t *testing.T, event string, statuses map[int]int) {
	t.Helper()
	for status := range statuses {
		if status != http.StatusOK && status != http.StatusServiceUnavailable {
			t.Fatalf("%s broke requests: %v", event, statuses)
		}
	}
}

// terminateLeader fails if the leader closes its port while HAProxy may still send it requests, which
// breaks one only now and then. A slow machine cannot cause that failure.
func terminateLeader(t *testing.T, leader *process, address string) {
	dropped := time.Now().Add(500 * time.Millisecond) // two of HAProxy's checks
	leader.signal(syscall.SIGTERM)
	eventually(t, "a closed port", func() bool {
		status, _ := send(address, "GET /active")()
		return status == 0
	})
	if time.Now().Before(dropped) {
		t.Error("the leader closed its port before HAProxy could drop it")
	}
	ok(t, leader.command.Wait())
}

func TestStandbyBehindALoadBalancer(t *testing.T) {
	t.Parallel()
	tickets := build(t, blocksOf(t, standbyPage, "go")[0])
	for _, name := range []string{"haproxy", "nginx"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			checkStandby(t, tickets, name)
		})
	}
}

func checkStandby(t *testing.T, tickets, balancer string) {
	cluster, at := conclavetest.Start(t, conclavetest.Options{}), freeAddresses(t)
	start(t, cluster, balancerCommand(t, balancer, at)...)
	eventually(t, "503 while nobody leads", func() bool {
		status, _ := send(at[0], "POST /tickets")()
		return status == http.StatusServiceUnavailable
	})
	client, load := cluster.Client(t), &callers{t: t, address: at[0], terms: map[int]uint64{}}
	election, a := client.Election("tickets"), start(t, cluster, tickets, at[1])
	term := awaitTerm(t, election, 0)
	b := start(t, cluster, tickets, at[2])

	failOver := func(to *process, event func()) (statuses map[int]int) {
		awaitWaiters(t, client, "tickets", 1)
		return load.during(func() {
			event()
			term = awaitTerm(t, election, term)
			to.await(fmt.Sprintln("active in term", term))
			eventually(t, "a ticket of the new term", func() bool { return load.take() == term })
		})
	}
	expectNoneBroken(t, "a transfer", failOver(b, func() { transfer(t, election) }))
	expectStandby(t, at[1], func() {})

	failOver(a, b.loseSession)
	b.await("standing by")
	expectStandby(t, at[2], func() {})

	failOver(b, func() {
		a.signal(syscall.SIGSTOP)
		next := awaitTerm(t, election, term)
		eventually(t, "a ticket during the pause", func() bool { return load.take() == next })
		expectStandby(t, at[1], func() { a.signal(syscall.SIGCONT) })
	})

	expectNoneBroken(t, "SIGTERM", failOver(a, func() { terminateLeader(t, b, at[2]) }))
	a.terminate()
	load.expectTermsInOrder()
}
