package conclave

import (
	"crypto/tls"
	"errors"
	"strings"
	"testing"
)

func TestEndpointsHaveADefaultPort(t *testing.T) {
	for endpoint, want := range map[string]string{
		"[::1]": "[::1]:2379", "http://[::1]/": "[::1]:2379", "[::1]:1": "[::1]:1", "https://node": "node:2379",
		"": "", "::1": "", "node:": "", "node/path": "", "http://": "",
	} {
		config, got := Config{Endpoints: []string{endpoint}}, ""
		if config.parseEndpoints() == nil {
			got = config.Endpoints[0]
		}
		if got != want {
			t.Errorf("%q: got %q, want %q", endpoint, got, want)
		}
	}
}

func TestTLSExcludesPlaintextEndpoints(t *testing.T) {
	for _, endpoint := range []string{"http://b:1", " http://b ", "HTTP://b:1", "HTTP://b"} {
		config := Config{Endpoints: []string{"a", endpoint}, TLS: &tls.Config{}}
		if err := config.parseEndpoints(); !errors.Is(err, ErrInvalid) || !strings.Contains(err.Error(), endpoint) {
			t.Errorf("%q: got the error %v", endpoint, err)
		}
	}
}

func TestLongHostNameLeavesRoomForTheProcessID(t *testing.T) {
	if got, want := processName(strings.Repeat("é", 200), 12), strings.Repeat("é", 126)+"/12"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestNamespaceIsRefusedWithAndWithoutEndpoints(t *testing.T) {
	t.Setenv("CONCLAVE_NAMESPACE", "shop/")
	for _, endpoints := range [][]string{nil, {"127.0.0.1:1"}} {
		if _, err := Connect(Config{Endpoints: endpoints}); err == nil || !strings.Contains(err.Error(), "CONCLAVE_NAMESPACE") {
			t.Errorf("%v: got the error %v", endpoints, err)
		}
	}
}
