//! The JSON gateway. An input is a byte that selects the path, a chunk size in one byte, and a body.
//! Behind the gateway, a service records the messages and responds with an empty one.
//!
//! The chunks must not matter, and every response must be JSON. A message that was passed on must
//! be passed on again if it is sent as protobuf's canonical JSON.

#![no_main]

use std::{
    convert::Infallible,
    mem,
    sync::{LazyLock, Mutex},
};

use axum::{
    Router,
    body::{Body, to_bytes},
    http::{Request, StatusCode},
};
use bytes::{Buf as _, Bytes};
use conclave_fuzz::{seeds, target};
use conclave_server::fuzzing::{json_gateway, json_requests};
use futures_util::stream;
use prost_reflect::{DynamicMessage, MessageDescriptor, SerializeOptions};
use serde_json::{Deserializer, Value, json};
use tokio::runtime::{Builder, Runtime};
use tower::ServiceExt as _;

target!(seeds, check);

/// So small that inputs can exceed it. The gateway allows twice as much JSON.
const MESSAGE_BYTES_MAX: usize = 1_024;

type Method = (&'static str, MessageDescriptor);

static METHODS: LazyLock<Vec<Method>> = LazyLock::new(json_requests);
static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().enable_time().build().unwrap());
static RECEIVED: Mutex<Bytes> = Mutex::new(Bytes::new());
static GATEWAY: LazyLock<Router> = LazyLock::new(|| {
    let record = async |messages: Bytes| {
        *RECEIVED.lock().unwrap() = messages;
        [0_u8; 5]
    };
    json_gateway(&Router::new().fallback(record), MESSAGE_BYTES_MAX)
});

/// Each body of the tests for the methods that it suits, and bodies that name all fields.
fn seeds() -> Vec<Vec<u8>> {
    let bodies = seeds::literals(&[
        "server/src/api/json/tests.rs",
        "server/tests/integration/etcd_json.rs",
        "server/tests/integration/native_json.rs",
        "server/tests/integration/native_json/jobs.rs",
    ]);
    let mut inputs = Vec::new();
    for (number, (_, of)) in METHODS.iter().enumerate() {
        let suits = |body: &&Vec<u8>| {
            body.starts_with(b"{")
                && DynamicMessage::deserialize(of.clone(), &mut Deserializer::from_slice(body))
                    .is_ok()
        };
        let named = with_defaults(of, 2)
            .into_iter()
            .map(|it| it.to_string().into_bytes());
        let all = bodies.iter().filter(suits).cloned().chain(named);
        inputs.extend(all.map(|body| [vec![number.try_into().unwrap(), 16], body].concat()));
    }
    inputs
}

fn with_defaults(of: &MessageDescriptor, depth: usize) -> Vec<Value> {
    let options = SerializeOptions::new().skip_default_fields(false);
    let own = DynamicMessage::new(of.clone())
        .serialize_with_options(serde_json::value::Serializer, &options);
    let mut all = vec![own.unwrap()];
    for field in of.fields().filter(|_| depth > 0) {
        for value in field
            .kind()
            .as_message()
            .iter()
            .flat_map(|it| with_defaults(it, depth - 1))
        {
            all.push(json!({ field.name(): if field.is_list() { json!([value]) } else { value } }));
        }
    }
    all
}

fn check(input: &[u8]) {
    let [number, chunk_bytes, body @ ..] = input else {
        return;
    };
    let method = &METHODS[usize::from(*number) % METHODS.len()];
    let whole = post(method, body.to_vec().into());
    let chunks = body.chunks(usize::from(*chunk_bytes) + 1);
    let chunks = Vec::from_iter(chunks.map(|it| Ok::<_, Infallible>(it.to_vec())));
    assert_eq!(post(method, Body::from_stream(stream::iter(chunks))), whole);
    // Each call is slow, and the last message of a stream has had the most to go wrong before it.
    if let Some(message) = whole.1.last() {
        let canonical = serde_json::to_vec(message).unwrap();
        if canonical.len() <= 2 * MESSAGE_BYTES_MAX {
            assert_eq!(
                post(method, canonical.into()),
                (StatusCode::OK, vec![message.clone()])
            );
        }
    }
}

/// Returns the status of the response, and the messages that the service has received.
fn post((path, of): &Method, body: Body) -> (StatusCode, Vec<Value>) {
    let (status, response) = RUNTIME.block_on(async {
        let request = Request::post(*path).body(body).unwrap();
        let (head, body) = GATEWAY.clone().oneshot(request).await.unwrap().into_parts();
        (head.status, to_bytes(body, usize::MAX).await.unwrap())
    });
    assert!(
        Deserializer::from_slice(&response)
            .into_iter::<Value>()
            .all(|it| it.is_ok())
    );
    let (mut received, mut messages) = (mem::take(&mut *RECEIVED.lock().unwrap()), Vec::new());
    while received.try_get_u8().is_ok() {
        let length = received.get_u32() as usize;
        let message = DynamicMessage::decode(of.clone(), received.split_to(length)).unwrap();
        messages.push(serde_json::to_value(message).unwrap());
    }
    assert!(
        status.is_success() || status.is_client_error() && messages.is_empty(),
        "{response:?}"
    );
    (status, messages)
}
