//! The encoding of commands and stored responses.

use bytes::Bytes;
use conclave_proto::internal::{KeptAnswer, PrimitiveCommand, command::Body};
use prost::Message as _;

use super::{Command, Guarded, Rejection, Reply};

/// Encodes a command for the log.
pub fn command(command: impl Into<Guarded>) -> Body {
    Body::Machine(encode(command.into()))
}

pub(super) fn encode(Guarded { guard, command }: Guarded) -> Bytes {
    let whole = PrimitiveCommand {
        guard,
        ..command.into_schema()
    };
    whole.encode_to_vec().into()
}

/// Decodes a command; `None` if it has parts that this version does not know.
pub(super) fn decode(bytes: Bytes) -> Option<Guarded> {
    let length = bytes.len();
    // Decode in place, since the message is large.
    let mut whole = PrimitiveCommand::default();
    whole.merge(bytes).ok()?;
    // Decoding drops unknown fields. The length shows whether there were any.
    if whole.encoded_len() != length {
        return None;
    }
    let guard = whole.guard.take();
    let command = Command::from_schema(&mut whole)?;
    Some(Guarded { guard, command })
}

/// Whether it is a campaign, a transfer, or a join or leave of slots, judging by its first field.
pub(super) fn may_reach_far(mut command: &[u8]) -> bool {
    matches!(
        prost::encoding::decode_key(&mut command),
        Ok((5 | 15..=17, _))
    )
}

/// Encodes a response for deduplication, compactly: every node stores those of all sessions.
pub(super) fn keep(response: &Result<Reply, Rejection>) -> Bytes {
    super::keep(response).encode_to_vec().into()
}

/// Decodes a stored response. Panics unless [`keep`] produced it.
pub(super) fn recall(kept: &Bytes) -> Result<Reply, Rejection> {
    let kept = KeptAnswer::decode(kept.clone());
    let response = kept.ok().and_then(super::recall);
    response.expect("the cached response was encoded by this state machine")
}

/// Maps each primitive to its schema fields. Locks and elections have dedicated fields; every other
/// primitive uses the variant of `other` with its name.
macro_rules! schema {
    ($($Name:ident: $Family:ty),* $(,)?) => {
        impl Command {
            fn into_schema(self) -> internal::PrimitiveCommand {
                let (contention, other) = match self {
                    Self::Contention(command) => (Some(*command), None),
                    $(Self::$Name(command) => {
                        (None, Some(internal::primitive_command::Other::$Name(*command)))
                    })*
                };
                internal::PrimitiveCommand { guard: None, contention, other }
            }

            fn from_schema(whole: &mut internal::PrimitiveCommand) -> Option<Self> {
                match (&whole.contention, &mut whole.other) {
                    (Some(_), None) => whole.contention.take().map(Self::from),
                    $((None, Some(internal::primitive_command::Other::$Name(command))) => {
                        Some(std::mem::take(command).into())
                    })*
                    _ => None,
                }
            }
        }

        fn keep(response: &Result<Reply, Rejection>) -> internal::KeptAnswer {
            use internal::kept_answer::Other;
            type Contention = contention::Contenders;
            let (contention, other) = match response {
                Ok(Reply::Contention(reply)) => (Some(Contention::keep(Ok(reply))), None),
                Err(Rejection::Contention(why)) => (Some(Contention::keep(Err(why))), None),
                $(Ok(Reply::$Name(reply)) => {
                    (None, Some(Other::$Name(<$Family as Primitive>::keep(Ok(reply)))))
                }
                Err(Rejection::$Name(why)) => {
                    (None, Some(Other::$Name(<$Family as Primitive>::keep(Err(why)))))
                })*
            };
            internal::KeptAnswer { contention, other }
        }

        fn recall(kept: internal::KeptAnswer) -> Option<Result<Reply, Rejection>> {
            match (kept.contention, kept.other) {
                (Some(kept), None) => {
                    let response = contention::Contenders::recall(kept)?;
                    Some(response.map(Reply::Contention).map_err(Rejection::Contention))
                }
                $((None, Some(internal::kept_answer::Other::$Name(kept))) => {
                    let response = <$Family as Primitive>::recall(kept)?;
                    Some(response.map(Reply::$Name).map_err(Rejection::$Name))
                })*
                _ => None,
            }
        }
    };
}
pub(super) use schema;

#[cfg(test)]
mod tests {
    use conclave_proto::internal::{Guard, LockRelease, primitive_command::Contention};

    use super::*;

    fn release() -> Guarded {
        let release = LockRelease {
            name: "a".to_owned(),
            token: 2,
            ..LockRelease::default()
        };
        Contention::LockRelease(release).into()
    }

    fn wrapped(command: Guarded) -> Bytes {
        match super::command(command) {
            Body::Machine(bytes) => bytes,
            other => panic!("not wrapped for the machine: {other:?}"),
        }
    }

    #[test]
    fn commands_round_trip() {
        let guard = Some(Guard {
            name: "b".to_owned(),
            token: 3,
            allow_shared: true,
        });
        let counter = Command::Counter(Default::default());
        for command in [release(), Guarded { guard, ..release() }, counter.into()] {
            let shown = format!("{command:?}");
            assert_eq!(format!("{:?}", decode(wrapped(command)).unwrap()), shown);
        }
    }

    #[test]
    fn short_commands_that_change_many_keys_are_recognized() {
        for command in [
            Contention::ElectCampaign(Default::default()),
            Contention::ElectTransfer(Default::default()),
            Contention::SlotsJoin(Default::default()),
            Contention::SlotsLeave(Default::default()),
        ] {
            assert!(may_reach_far(&wrapped(command.into())));
        }
        assert!(!may_reach_far(&wrapped(release())));
    }

    #[test]
    fn commands_with_unknown_fields_are_not_decoded() {
        let known = wrapped(release());
        // An unknown field outside and inside the command, and an unknown command.
        let outside = [&known[..], &[0xf8, 0x7f, 1]].concat();
        let mut inside = [&known[..], &[0x78, 1]].concat();
        inside[1] += 2;
        let other = vec![0xfa, 0x7f, 0];
        for bytes in [outside, inside, other, vec![], vec![0xff]] {
            assert_eq!(decode(bytes.into()), None);
        }
    }
}
