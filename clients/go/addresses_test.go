package conclave_test

import (
	"net"
	"sync"
	"testing"

	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"conclave.example/conclave"
)

// zone maps endpoints to the addresses that replace their DNS records.
var zone sync.Map

type zoneResolver struct{ resolver.Builder }

func init() { resolver.Register(zoneResolver{resolver.Get("dns")}) }

func (z zoneResolver) Build(target resolver.Target, conn resolver.ClientConn, options resolver.BuildOptions) (resolver.Resolver, error) {
	addresses, ok := zone.Load(target.Endpoint())
	if !ok {
		return z.Builder.Build(target, conn, options)
	}
	var state resolver.State
	for _, address := range addresses.([]string) {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
	}
	fixed := manual.NewBuilderWithScheme("dns")
	fixed.InitialState(state)
	return fixed.Build(target, conn, options)
}

func TestClientLeavesTheHungFirstAddressOfAName(t *testing.T) {
	ctx, name := begin(t)
	first, second := startProxy(t), startProxy(t)
	_, port, _ := net.SplitHostPort(first.config.Endpoints[0])
	config := conclave.Config{Endpoints: []string{"localhost:" + port}}
	zone.Store(config.Endpoints[0], []string{first.config.Endpoints[0], second.config.Endpoints[0]})
	defer zone.Delete(config.Endpoints[0])
	second.isDown.Store(true)
	lock := must(connect(t, config).Lock(ctx, name))(t)
	second.isDown.Store(false)
	first.isMute.Store(true)
	ok(t, lock.Unlock(ctx))
	must(connect(t, config).Lock(ctx, name))(t)
}

func TestLockSurvivesANewAddressOfAName(t *testing.T) {
	ctx, name := begin(t)
	before, after := startProxy(t), startProxy(t)
	_, port, _ := net.SplitHostPort(before.config.Endpoints[0])
	config := conclave.Config{Endpoints: []string{"project_conclave_1.localhost:" + port}}
	config.Session.TTL = testTimeout
	zone.Store(config.Endpoints[0], before.config.Endpoints)
	lock := must(connect(t, config).Lock(ctx, name))(t)
	zone.Store(config.Endpoints[0], after.config.Endpoints)
	before.disconnect()
	ok(t, lock.Unlock(ctx))
}
