package conclave_test

import (
	"context"
	"errors"
	"iter"
	"strings"
	"testing"
	"time"

	"conclave.example/conclave"
	"conclave.example/conclave/conclavetest"
)

// observeOnce returns the error of an observer's first item.
func observeOnce(t *testing.T, ctx context.Context, config conclave.Config, name string) error {
	next, stop := iter.Pull2(connect(t, config).Election(name).Observe(ctx))
	defer stop()
	_, err, _ := next()
	return err
}

func TestObserverFailsIfNoMemberEverResponds(t *testing.T) {
	ctx, name := begin(t)
	down, hung := startProxy(t), startProxy(t)
	down.disconnect()
	hung.isMute.Store(true)
	for _, config := range []conclave.Config{down.config, hung.config} {
		config.Timeout = 100 * time.Millisecond
		is(t, observeOnce(t, ctx, config, name), conclave.ErrUnavailable)
	}
}

func TestObserverFailsEarlyWithABadCertificate(t *testing.T) {
	ctx, name := begin(t)
	config := conclavetest.Start(t, conclavetest.Options{TLS: true}).Config
	config.TLS.RootCAs, config.Timeout = nil, 10*testTimeout
	err := observeOnce(t, ctx, config, name)
	is(t, err, conclave.ErrUnavailable)
	equal(t, strings.Contains(err.Error(), "certificate"), true)
}

func TestObserverLeavesAHungMemberInTime(t *testing.T) {
	ctx, name := begin(t)
	hung := startProxy(t)
	hung.isMute.Store(true)
	hung.config.Endpoints = append(hung.config.Endpoints, shared.Config.Endpoints...)
	hung.config.Timeout = 4500 * time.Millisecond // gRPC alone would wait longer for the connection.
	ok(t, observeOnce(t, ctx, hung.config, name))
}

func TestObserverWarnsOncePerOutageAndContinues(t *testing.T) {
	ctx, name := begin(t)
	p := startProxy(t)
	p.config.Timeout = time.Second
	client, log := logging(t, p.config)
	logged := func() int { return log.count("no member serves the stream") }
	election, leaders := client.Election(name), make(chan *conclave.Leader, 8)
	go func() {
		defer close(leaders)
		// On a busy machine, the first item may miss the short timeout.
		for hasStarted := false; !hasStarted && ctx.Err() == nil; {
			for leader, err := range election.Observe(ctx) {
				if err == nil {
					hasStarted = true
					leaders <- leader
				} else if !errors.Is(err, conclave.ErrUnavailable) {
					return
				}
			}
		}
	}()
	receive(t, leaders)

	// No message arrives between the outages.
	for outage := range 2 {
		p.disconnect()
		eventually(t, func() bool { return logged() > outage })
		time.Sleep(p.config.Timeout * 3 / 2)
		equal(t, logged(), outage+1)
		p.isDown.Store(false)
		eventually(t, func() bool { return log.count("the stream has resumed") > outage })
	}
	term := must(shared.Client(t).Election(name).Campaign(ctx, nil))(t).Token()
	leader := receive(t, leaders)
	equal(t, leader != nil && leader.Term == term, true)
}

func TestObserverNoticesAClusterThatLostItsData(t *testing.T) {
	ctx, name := begin(t)
	p, empty := startProxy(t), conclavetest.Start(t, conclavetest.Options{})
	must(shared.Client(t).Election(name).Campaign(ctx, nil))(t)
	next, stop := iter.Pull2(connect(t, p.config).Election(name).Observe(ctx))
	defer stop()
	leader, err, _ := next()
	equal(t, leader != nil && err == nil, true)
	p.redirect(empty)
	leader, err, _ = next()
	equal(t, leader == nil && err == nil, true)
}
