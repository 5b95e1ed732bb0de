package examples

import (
	"bufio"
	"fmt"
	"io"
	"maps"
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

func findHAProxy(t *testing.T) string {
	binary, err := exec.LookPath("haproxy")
	if err != nil && os.Getenv("CI") == "" {
		t.Skip("needs haproxy on the PATH")
	}
	ok(t, err)
	return binary
}

func freeAddresses(t *testing.T) (addresses [3]string) {
	for i := range addresses {
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		ok(t, err)
		defer listener.Close()
		addresses[i] = listener.Addr().String()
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

func TestStandbyBehindHAProxy(t *testing.T) {
	t.Parallel()
	haproxy, tickets := findHAProxy(t), build(t, blocksOf(t, standbyPage, "go")[0])
	cluster, at := conclavetest.Start(t, conclavetest.Options{}), freeAddresses(t)
	client, load := cluster.Client(t), &callers{t: t, address: at[0], terms: map[int]uint64{}}
	election, a := client.Election("tickets"), start(t, cluster, tickets, at[1])
	term := awaitTerm(t, election, 0)
	b := start(t, cluster, tickets, at[2])
	ports := strings.NewReplacer("127.0.0.1:8080", at[0], "127.0.0.1:8081", at[1], "127.0.0.1:8082", at[2])
	start(t, cluster, haproxy, "-f", write(t, t.TempDir(), "haproxy.cfg", ports.Replace(blocksOf(t, standbyPage, "haproxy")[0])))

	failOver := func(to *process, event func()) (statuses map[int]int) {
		awaitWaiters(t, client, "tickets", 1)
		return load.during(func() {
			event()
			term = awaitTerm(t, election, term)
			to.await(fmt.Sprintln("active in term", term))
			eventually(t, "a ticket of the new term", func() bool { return load.take() == term })
		})
	}
	if got := failOver(b, func() { transfer(t, election) }); got[500]+got[502]+got[504] > 0 {
		t.Errorf("a transfer failed requests: %v", got)
	}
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

	if got := failOver(a, b.terminate); got[500] > 0 {
		t.Errorf("SIGTERM failed requests that had begun: %v", got)
	}
	a.terminate()
	load.expectTermsInOrder()
}
