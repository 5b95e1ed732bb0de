module conclave.example/conclave

go 1.26.0

require (
	// Keep it old: Go gives a program the newest version that any module requires, and etcd's client
	// does not compile with the API of a later minor release. withetcd/oldest.mod tests that.
	go.etcd.io/etcd/api/v3 v3.5.21
	golang.org/x/sys v0.49.0
	google.golang.org/genproto/googleapis/rpc v0.0.0-20260803160001-6ac0973c030d
	google.golang.org/grpc v1.83.2
	google.golang.org/protobuf v1.36.11
)

require (
	github.com/gogo/protobuf v1.3.2 // indirect
	github.com/golang/protobuf v1.5.4 // indirect
	golang.org/x/net v0.62.0 // indirect
	golang.org/x/text v0.43.0 // indirect
	google.golang.org/genproto/googleapis/api v0.0.0-20260803160001-6ac0973c030d // indirect
)
