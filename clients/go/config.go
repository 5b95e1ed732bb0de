package conclave

import (
	"cmp"
	"crypto/tls"
	"log/slog"
	"net"
	"os"
	"strconv"
	"strings"
	"time"

	"conclave.example/conclave/internal/stepping"
)

// Config describes how to reach a cluster.
type Config struct {
	// Endpoints are the members, as HOST:PORT or as http or https URLs; the default port is 2379.
	// The client fails over only between these. If empty, they and any unset TLS settings and
	// credentials come from the variables that the conclave command reads, such as CONCLAVE_ENDPOINTS.
	Endpoints []string
	// TLS enables TLS; see [LoadTLS]. Without it, https endpoints use the system's CAs.
	TLS *tls.Config
	// User and Password are used to log in, and again whenever the login ends.
	User, Password string
	// Token is a JWT to use instead of a user. If it expires, see [Client.SetTokenSource] and [TokenFile].
	Token string
	// Timeout is how long a call outside a session is retried; the default is 10 s. Calls in a
	// session are retried until their context or the session ends. A stream's outage is logged
	// after this time, and a wait after half of it.
	Timeout time.Duration
	// Session configures the session that the client's own methods share.
	Session SessionOptions
	// Logger receives long waits, and failures that no call can return; the default is [slog.Default].
	// If its handler panics, the record is dropped.
	Logger *slog.Logger

	// isOfTest: conclavetest has started the cluster, so no program with a namespace shares it.
	isOfTest bool
}

func init() { stepping.MarkAsTest = func(c *Config) { c.isOfTest = true } }

// complete validates the configuration and fills in defaults. Endpoints become HOST:PORT.
func (c *Config) complete() error {
	// Ignoring it would take other locks than the programs that honor it.
	if os.Getenv("CONCLAVE_NAMESPACE") != "" && !c.isOfTest {
		return newError(ErrInvalid, "CONCLAVE_NAMESPACE is set, but the Go client has no namespaces; unset it and use full names")
	}
	if len(c.Endpoints) == 0 {
		if err := c.readEnvironment(); err != nil {
			return err
		}
	}
	switch {
	case c.Timeout < 0:
		return newError(ErrInvalid, "the timeout is negative")
	case c.User != "" && c.Token != "":
		return newError(ErrInvalid, "give either a user or a token")
	case c.User == "" && c.Password != "":
		return newError(ErrInvalid, "a password needs a user")
	}
	c.Timeout = cmp.Or(c.Timeout, 10*time.Second)
	c.Logger = slog.New(shielded{cmp.Or(c.Logger, slog.Default()).Handler()})
	return cmp.Or(checkUnit("Config.Timeout", c.Timeout), checkUnit("Config.Session.TTL", c.Session.TTL), c.parseEndpoints())
}

func (c *Config) readEnvironment() (err error) {
	c.Endpoints = strings.Split(cmp.Or(os.Getenv("CONCLAVE_ENDPOINTS"), "127.0.0.1:2379"), ",")
	if c.User == "" && c.Token == "" {
		user, password, _ := strings.Cut(os.Getenv("CONCLAVE_USER"), ":")
		c.User, c.Token = user, os.Getenv("CONCLAVE_AUTH_JWT_TOKEN")
		if user != "" {
			c.Password = cmp.Or(c.Password, password, os.Getenv("CONCLAVE_PASSWORD"))
		}
	}
	ca, cert, key := os.Getenv("CONCLAVE_CACERT"), os.Getenv("CONCLAVE_CERT"), os.Getenv("CONCLAVE_KEY")
	if c.TLS == nil && ca+cert+key != "" {
		c.TLS, err = LoadTLS(ca, cert, key)
	}
	return err
}

func (c *Config) parseEndpoints() error {
	var addresses []string
	var plain string
	for _, endpoint := range c.Endpoints {
		address := strings.TrimSuffix(strings.TrimSpace(endpoint), "/")
		if rest, ok := strings.CutPrefix(address, "https://"); ok {
			address, c.TLS = rest, cmp.Or(c.TLS, &tls.Config{MinVersion: tls.VersionTLS12})
		} else if rest, ok := strings.CutPrefix(address, "http://"); ok {
			address, plain = rest, endpoint
		}
		if !strings.ContainsAny(address, ":/") || strings.HasSuffix(address, "]") {
			address += ":2379"
		}
		host, port, _ := net.SplitHostPort(address)
		if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" {
			return newError(ErrInvalid, "the endpoint %q is not HOST[:PORT] or an http or https URL", endpoint)
		}
		addresses = append(addresses, address)
	}
	if plain != "" && c.TLS != nil {
		return newError(ErrInvalid, "TLS is configured, but the endpoint %q does not use it", plain)
	}
	c.Endpoints = addresses
	return nil
}
