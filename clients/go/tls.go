package conclave

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
)

// LoadTLS reads PEM files. An empty caFile means the system's CAs; an empty certFile and keyFile
// mean no client certificate.
//
// A [Client] reads the files again for each new connection, and keeps their last valid content if
// that fails. It does not replace RootCAs or Certificates that the caller has changed, and reloads
// nothing if ClientSessionCache is changed.
func LoadTLS(caFile, certFile, keyFile string) (*tls.Config, error) {
	files := &tlsFiles{ca: caFile, cert: certFile, key: keyFile}
	var err error
	if files.roots, err = files.readRoots(); err != nil {
		return nil, err
	} else if files.pair, err = files.readPair(); err != nil {
		return nil, err
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, Certificates: files.pair, ClientSessionCache: files}
	if files.roots != nil {
		config.RootCAs = files.roots.Clone()
	}
	return config, nil
}

// tlsFiles is the origin of a configuration. It poses as an empty session cache, since tls.Config
// has no other field that could carry it through Clone.
type tlsFiles struct {
	ca, cert, key string
	// The first content.
	roots *x509.CertPool
	pair  []tls.Certificate
}

func (*tlsFiles) Get(string) (*tls.ClientSessionState, bool) { return nil, false }
func (*tlsFiles) Put(string, *tls.ClientSessionState)        {}

func (f *tlsFiles) readRoots() (*x509.CertPool, error) {
	if f.ca == "" {
		return nil, nil
	}
	pem, err := os.ReadFile(f.ca)
	if err != nil {
		return nil, fmt.Errorf("conclave: cannot read the CA bundle: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(pem) {
		return nil, newError(ErrInvalid, "%s contains no certificate", f.ca)
	}
	return roots, nil
}

func (f *tlsFiles) readPair() ([]tls.Certificate, error) {
	if f.cert == "" && f.key == "" {
		return nil, nil
	}
	pair, err := tls.LoadX509KeyPair(f.cert, f.key)
	if err != nil {
		return nil, fmt.Errorf("conclave: cannot load the client certificate and key: %w", err)
	}
	return []tls.Certificate{pair}, nil
}

func transportSecurity(config *Config) credentials.TransportCredentials {
	if config.TLS == nil {
		return plaintext{insecure.NewCredentials()}
	}
	files, ok := config.TLS.ClientSessionCache.(*tlsFiles)
	if !ok {
		return credentials.NewTLS(config.TLS)
	}
	r := &reloading{TransportCredentials: credentials.NewTLS(config.TLS), log: config.Logger, config: config.TLS.Clone()}
	r.config.ClientSessionCache = nil
	if files.roots.Equal(r.config.RootCAs) {
		r.files.ca = files.ca
	}
	if pair := r.config.Certificates; len(pair) == 1 && len(files.pair) == 1 && &pair[0] == &files.pair[0] {
		r.files.cert, r.files.key = files.cert, files.key
	}
	return r
}

// reloading makes each connection with the current content of the files.
type reloading struct {
	credentials.TransportCredentials
	files tlsFiles
	log   *slog.Logger

	mu     sync.Mutex
	config *tls.Config
	logged string // the last failure
}

func (r *reloading) Clone() credentials.TransportCredentials { return r }

func (r *reloading) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return r.reload().ClientHandshake(ctx, authority, conn)
}

func (r *reloading) reload() credentials.TransportCredentials {
	r.mu.Lock()
	defer r.mu.Unlock()
	roots, rootsErr := r.files.readRoots()
	if roots != nil {
		r.config.RootCAs = roots
	}
	pair, pairErr := r.files.readPair()
	if pair != nil {
		r.config.Certificates = pair
	}
	if err := errors.Join(rootsErr, pairErr); err == nil {
		r.logged = ""
	} else if err.Error() != r.logged {
		r.logged = err.Error()
		r.log.Warn("conclave: cannot reload a TLS file; using its last valid content", "error", err)
	}
	return credentials.NewTLS(r.config) // It copies the configuration.
}
