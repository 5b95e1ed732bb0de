package conclave_test

import (
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"conclave.example/conclave"
)

// proxy stands between a client and the shared member, and loses traffic on demand.
type proxy struct {
	config conclave.Config
	// isMute discards responses. isDown refuses connections.
	isMute, isDown atomic.Bool

	mu    sync.Mutex
	conns []net.Conn
}

func startProxy(t *testing.T) *proxy {
	listener := must(net.Listen("tcp", "127.0.0.1:0"))(t)
	p := &proxy{config: conclave.Config{Endpoints: []string{listener.Addr().String()}}}
	t.Cleanup(func() { listener.Close(); p.cut() })
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			p.serve(client)
		}
	}()
	return p
}

func (p *proxy) serve(client net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.isDown.Load() {
		client.Close()
		return
	}
	server, err := net.Dial("tcp", strings.TrimPrefix(shared.Config.Endpoints[0], "http://"))
	if err != nil {
		client.Close()
		return
	}
	p.conns = append(p.conns, client, server)
	go forward(client, server, new(atomic.Bool))
	go forward(server, client, &p.isMute)
}

func forward(from, to net.Conn, discard *atomic.Bool) {
	defer to.Close()
	for buffer := make([]byte, 32<<10); ; {
		n, err := from.Read(buffer)
		if err == nil && !discard.Load() {
			_, err = to.Write(buffer[:n])
		}
		if err != nil {
			return
		}
	}
}

// cut breaks all connections, and lets new ones carry responses again.
func (p *proxy) cut() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.conns {
		conn.Close()
	}
	p.conns = nil
	p.isMute.Store(false)
}

func (p *proxy) disconnect() {
	p.isDown.Store(true)
	p.cut()
}
