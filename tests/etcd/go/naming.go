package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/naming/endpoints"
	"go.etcd.io/etcd/client/v3/naming/resolver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/peer"
)

// naming takes ENDPOINTS SERVICE OTHER ADDRESS. It lists SERVICE and calls it through etcd's
// resolver, and then adds ADDRESS to the service OTHER.
func naming(args []string) {
	service, other, address := args[1], args[2], args[3]
	ctx := context.Background()
	client, err := clientv3.New(clientv3.Config{Endpoints: strings.Split(args[0], ",")})
	must(err)

	manager, err := endpoints.NewManager(client, service)
	must(err)
	listed, err := manager.List(ctx)
	must(err)
	for key, endpoint := range listed {
		fmt.Println("listed", key, endpoint.Addr, endpoint.Metadata)
	}

	builder, err := resolver.NewBuilder(client)
	must(err)
	connection, err := grpc.NewClient("etcd:///"+service, grpc.WithResolvers(builder),
		grpc.WithTransportCredentials(insecure.NewCredentials()))
	must(err)
	var server peer.Peer
	_, err = grpc_health_v1.NewHealthClient(connection).Check(ctx,
		&grpc_health_v1.HealthCheckRequest{}, grpc.WaitForReady(true), grpc.Peer(&server))
	must(err)
	fmt.Println("called", server.Addr)

	manager, err = endpoints.NewManager(client, other)
	must(err)
	lease, err := client.Grant(ctx, int64(time.Minute.Seconds()))
	must(err)
	endpoint := endpoints.Endpoint{Addr: address, Metadata: map[string]string{"zone": "a"}}
	must(manager.AddEndpoint(ctx, other+"/"+address, endpoint, clientv3.WithLease(lease.ID)))
	must(manager.AddEndpoint(ctx, other+"/some-id", endpoints.Endpoint{Addr: address}))
}
