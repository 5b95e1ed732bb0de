package conclave

import (
	"context"

	"go.etcd.io/etcd/api/v3/etcdserverpb"

	pb "conclave.example/conclave/conclavepb"
)

// Guard makes a write depend on a lock or election: unless the token holds it when the write is
// applied, nothing changes and the call fails with [ErrNotHolder].
type Guard struct {
	Name  string
	Token uint64
	// AllowShared also accepts a shared holder or a semaphore's.
	AllowShared bool
}

func (g Guard) message() *pb.Guard {
	return &pb.Guard{Name: g.Name, Token: g.Token, AllowShared: g.AllowShared}
}

// GuardedKeys writes keys under a guard, which etcd's client cannot do. A write is not repeated if
// its outcome is unknown; see [MayHaveApplied].
type GuardedKeys struct {
	client *Client
	guard  Guard
}

// Guarded returns a handle for writes of keys that apply only while the guard passes.
func (c *Client) Guarded(guard Guard) GuardedKeys { return GuardedKeys{c, guard} }

// Put sets a key.
func (k GuardedKeys) Put(ctx context.Context, key string, value []byte) error {
	put := &etcdserverpb.PutRequest{Key: []byte(key), Value: value}
	_, err := k.write(ctx, &pb.WriteKeysRequest{Write: &pb.WriteKeysRequest_Put{Put: put}})
	return err
}

// Delete deletes a key, and reports whether it existed.
func (k GuardedKeys) Delete(ctx context.Context, key string) (bool, error) {
	deletion := &etcdserverpb.DeleteRangeRequest{Key: []byte(key)}
	response, err := k.write(ctx, &pb.WriteKeysRequest{Write: &pb.WriteKeysRequest_Delete{Delete: deletion}})
	return response.GetDelete().GetDeleted() > 0, err
}

// Txn applies an etcd transaction.
func (k GuardedKeys) Txn(ctx context.Context, txn *etcdserverpb.TxnRequest) (*etcdserverpb.TxnResponse, error) {
	response, err := k.write(ctx, &pb.WriteKeysRequest{Write: &pb.WriteKeysRequest_Txn{Txn: txn}})
	return response.GetTxn(), err
}

func (k GuardedKeys) write(ctx context.Context, request *pb.WriteKeysRequest) (*pb.WriteKeysResponse, error) {
	request.Guard = k.guard.message()
	return pb.NewKeysClient(k.client.once()).Write(ctx, request)
}
