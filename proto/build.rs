//! Compiles the schemas with protox, so that no `protoc` is needed.

use std::{env, error::Error, fs, path::PathBuf};

use prost::Message as _;

const SCHEMAS: [&str; 22] = [
    "conclave/v1/session.proto",
    "conclave/v1/counter.proto",
    "conclave/v1/barrier.proto",
    "conclave/v1/queue.proto",
    "conclave/v1/keys.proto",
    "conclave/v1/oracle.proto",
    "conclave/v1/safe_point.proto",
    "conclave/v1/lock.proto",
    "conclave/v1/election.proto",
    "conclave/v1/slots.proto",
    "conclave/v1/cluster.proto",
    "conclave/v1/inspect.proto",
    "conclave/v1/history.proto",
    "conclave/v1/channel.proto",
    "conclave/internal/entry.proto",
    "conclave/internal/peer.proto",
    "conclave/internal/checkpoint.proto",
    "etcd/mvcc.proto",
    "etcd/auth.proto",
    "etcd/rpc.proto",
    "etcd/lock.proto",
    "etcd/election.proto",
];

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=conclave");
    println!("cargo:rerun-if-changed=etcd");
    let descriptors = protox::compile(SCHEMAS, ["."])?;
    let out = PathBuf::from(env::var("OUT_DIR")?);
    // Served by the reflection service.
    fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec())?;
    let grpc = env::var_os("CARGO_FEATURE_GRPC").is_some();
    tonic_prost_build::configure()
        .build_client(grpc)
        .build_server(grpc)
        // The generated `connect` constructor would clash with the RPC of that name.
        .build_transport(false)
        .codec_path("crate::codec::Codec")
        .bytes(".")
        // Rarely set, and it would make every decoded job larger.
        .boxed(".conclave.internal.JobObstacles.group")
        .compile_fds(descriptors)?;
    Ok(())
}
