//! The protobuf schemas exposed to clients.

use std::{collections::BTreeSet, sync::LazyLock};

use prost::Message as _;
use prost_types::FileDescriptorSet;

/// The peer protocol, which is hidden from reflection.
const INTERNAL_PACKAGE: &str = "conclave.internal";

/// The full names of all services.
pub(crate) static SERVICES: LazyLock<BTreeSet<String>> = LazyLock::new(|| {
    let files = public().file.into_iter();
    let services = files.flat_map(|file| {
        let package = file.package().to_owned();
        let services = file.service.into_iter();
        services.map(move |service| format!("{package}.{}", service.name()))
    });
    services.collect()
});

pub(crate) fn public() -> FileDescriptorSet {
    let mut schemas = FileDescriptorSet::decode(conclave_proto::DESCRIPTORS)
        .expect("the embedded descriptors are valid");
    schemas
        .file
        .retain(|file| file.package() != INTERNAL_PACKAGE);
    schemas
}
