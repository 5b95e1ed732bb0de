//! Divides a large watch response, so that a stalled stream holds no copy of a key or value.

use std::mem::take;

use conclave_proto::etcd::{
    etcdserverpb::WatchResponse,
    mvccpb::{Event, KeyValue},
};
use prost::Message as _;

use crate::api::response::encoding::{Encoding, PIECE_BYTES};

/// The field numbers in `rpc.proto` and `mvcc.proto`.
const EVENTS: u32 = 11;
const EVENT_KV: u32 = 2;
const EVENT_PREV_KV: u32 = 3;
const KEY: u32 = 1;
const VALUE: u32 = 5;

pub(super) fn response(mut response: WatchResponse) -> Encoding {
    let events = take(&mut response.events);
    let is_large = |event: &Event| event.encoded_len() > PIECE_BYTES;
    let events = if events.iter().any(is_large) {
        events
            .chunk_by(|one, next| !is_large(one) && !is_large(next))
            .map(|run| match run {
                [large] if is_large(large) => event(large.clone()).nested(EVENTS),
                small => Encoding::repeated(EVENTS, small.to_vec()),
            })
            .collect()
    } else {
        Encoding::repeated(EVENTS, events)
    };
    Encoding::of(response).then(events)
}

fn event(mut event: Event) -> Encoding {
    let kv = event.kv.take().map(|it| key_value(it).nested(EVENT_KV));
    let previous = event.prev_kv.take();
    let previous = previous.map(|it| key_value(it).nested(EVENT_PREV_KV));
    Encoding::of(event).then(kv.into_iter().chain(previous).collect())
}

fn key_value(mut kv: KeyValue) -> Encoding {
    let (key, value) = (take(&mut kv.key), take(&mut kv.value));
    let lease = KeyValue {
        lease: take(&mut kv.lease),
        ..KeyValue::default()
    };
    Encoding::bytes(KEY, key)
        .then(Encoding::of(kv))
        .then(Encoding::bytes(VALUE, value))
        .then(Encoding::of(lease))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_pieces_add_up_to_the_message() {
        let kv = |(key, value)| KeyValue {
            key: vec![1; key].into(),
            create_revision: 2,
            mod_revision: 3,
            version: 4,
            value: vec![5; value].into(),
            lease: 6,
        };
        let events = [(1, 1), (1, 0), (1, 99_999), (99_999, 0), (2, 2)].map(|sizes| Event {
            r#type: 1,
            kv: Some(kv(sizes)),
            prev_kv: (sizes.1 > 0).then(|| kv(sizes)),
        });
        let whole = WatchResponse {
            watch_id: 7,
            events: events.into(),
            ..WatchResponse::default()
        };
        let (mut encoding, mut pieces) = (response(whole.clone()), Vec::new());
        assert_eq!(encoding.len(), whole.encoded_len());
        while let Some(piece) = encoding.next_piece().await.unwrap() {
            pieces.extend(piece);
        }
        assert!(pieces == whole.encode_to_vec());
    }
}
