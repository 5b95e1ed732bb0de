//! Test fixture: a server with two teams, called with JSON requests.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Buf as _;
use conclave_proto::DESCRIPTORS;
use conclave_server::options::Options;
use prost_reflect::{
    DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor, SerializeOptions,
};
use serde_json::{Value, json};
use std::sync::LazyLock;
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{
    Status, Streaming,
    client::Grpc,
    codec::{Codec, DecodeBuf, Decoder},
};
use tonic_prost::ProstEncoder;

use super::{Caller, find};
use crate::harness::{Node, TIMEOUT, alone};
use conclave_testkit::Scratch;

pub(super) static SCHEMAS: LazyLock<DescriptorPool> =
    LazyLock::new(|| DescriptorPool::decode(DESCRIPTORS).unwrap());

/// Finds `Service/Method`. An unqualified name is looked up in the native and etcd packages.
pub(super) fn method(name: &str) -> MethodDescriptor {
    let mut packages = ["", "conclave.v1.", "etcdserverpb."].into_iter();
    packages
        .find_map(|package| find(&SCHEMAS, &format!("{package}{name}")))
        .expect(name)
}

pub(super) fn bytes(text: impl AsRef<[u8]>) -> String {
    STANDARD.encode(text)
}

/// Users `a` and `b` may access all names that start with their own. Auth is initially disabled.
pub(super) struct Teams {
    pub(super) nobody: Caller,
    _node: Node,
    _directory: Scratch,
}

impl Teams {
    pub(super) async fn start() -> Self {
        Self::with(|_, _| ()).await
    }

    pub(super) async fn with(configure: impl Fn(&Scratch, &mut Options)) -> Self {
        let directory = Scratch::new("server");
        let mut options = alone(&directory);
        options.bcrypt_cost = 4;
        configure(&directory, &mut options);
        let node = Node::start(&options).unwrap();
        node.await_ready();
        let nobody = Caller {
            client: node.connect().await,
            token: None,
            session: 0,
        };
        for name in ["root", "a", "b"] {
            nobody
                .ok("Auth/UserAdd", json!({"name": name, "password": name}))
                .await;
            nobody.ok("Auth/RoleAdd", json!({"name": name})).await;
            nobody
                .ok("Auth/UserGrantRole", json!({"user": name, "role": name}))
                .await;
            for kind in [
                "",
                "_conclave/barrier/",
                "_conclave/counter/",
                "_conclave/queue/",
                "_conclave/safe-point/",
                "_conclave/schedule/",
            ] {
                let (key, end) = (
                    bytes(format!("{kind}{name}")),
                    bytes(format!("{kind}{name}~")),
                );
                let perm = json!({"permType": "READWRITE", "key": key, "range_end": end});
                nobody
                    .ok(
                        "Auth/RoleGrantPermission",
                        json!({"name": name, "perm": perm}),
                    )
                    .await;
            }
        }
        Self {
            nobody,
            _node: node,
            _directory: directory,
        }
    }

    /// Enables auth, and logs in `root`, `a` and `b`.
    pub(super) async fn enable(&self) -> [Caller; 3] {
        self.nobody.ok("Auth/AuthEnable", json!({})).await;
        let user = |name| Caller::log_in(&self.nobody.client, name);
        [user("root").await, user("a").await, user("b").await]
    }
}

/// A call whose response stream has started.
pub(super) struct OpenCall {
    input: MessageDescriptor,
    requests: Option<mpsc::UnboundedSender<DynamicMessage>>,
    responses: Streaming<Value>,
}

impl OpenCall {
    pub(super) fn send(&self, request: Value) {
        let request = DynamicMessage::deserialize(self.input.clone(), request).unwrap();
        // If the call has ended, `next` returns the reason.
        self.requests.as_ref().unwrap().send(request).ok();
    }

    pub(super) async fn next(&mut self) -> Result<Value, Status> {
        let response = timeout(TIMEOUT, self.responses.message()).await;
        response.unwrap().map(Option::unwrap)
    }
}

impl Caller {
    pub(super) async fn open(&self, name: &str, request: Value) -> Result<OpenCall, Status> {
        let method = method(name);
        let path = format!("/{}/{}", method.parent_service().full_name(), method.name());
        let (requests, sent) = mpsc::unbounded_channel();
        requests
            .send(DynamicMessage::deserialize(method.input(), request).expect(name))
            .unwrap();
        let requests = method.is_client_streaming().then_some(requests);
        let mut grpc = Grpc::new(self.client.channel.clone());
        grpc.ready().await.unwrap();
        let sent = self.with_token(UnboundedReceiverStream::new(sent));
        let responses = grpc.streaming(sent, path.parse().unwrap(), AsJson(method.output()));
        let responses = timeout(TIMEOUT, Box::pin(responses))
            .await
            .expect(name)?
            .into_inner();
        Ok(OpenCall {
            input: method.input(),
            requests,
            responses,
        })
    }

    pub(super) async fn ask(&self, name: &str, request: Value) -> Result<Value, Status> {
        self.open(name, request).await?.next().await
    }

    pub(super) async fn ok(&self, name: &str, request: Value) -> Value {
        self.ask(name, request).await.expect(name)
    }

    pub(super) async fn lease(&self) -> Value {
        self.ok("Lease/LeaseGrant", json!({"TTL": 600})).await["ID"].take()
    }
}

/// Decodes responses of this type into JSON.
#[derive(Clone)]
struct AsJson(MessageDescriptor);

impl Codec for AsJson {
    type Encode = DynamicMessage;
    type Decode = Value;
    type Encoder = ProstEncoder<DynamicMessage>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(Default::default())
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Decoder for AsJson {
    type Item = Value;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Value>, Status> {
        let encoded = buffer.copy_to_bytes(buffer.remaining());
        let message = DynamicMessage::decode(self.0.clone(), encoded).unwrap();
        let options = SerializeOptions::new()
            .use_proto_field_name(true)
            .stringify_64_bit_integers(false)
            .skip_default_fields(false);
        Ok(message
            .serialize_with_options(serde_json::value::Serializer, &options)
            .ok())
    }
}
