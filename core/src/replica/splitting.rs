//! Divides commands into entries, or into the messages that forward them.

use conclave_proto::internal::Command;
use prost::Message as _;

use crate::limits;

/// Splits commands, in order, into as few entries as the limits allow, and returns each entry with
/// its key count. `touched` gives the key count of one command.
pub(super) fn split_commands(
    commands: Vec<Command>,
    touched: impl Fn(&Command) -> usize,
) -> Vec<(Vec<Command>, usize)> {
    let mut groups: Vec<(Vec<Command>, usize)> = Vec::new();
    let mut bytes = 0;
    for command in commands {
        let size = command.encoded_len();
        let its_keys = touched(&command);
        bytes += size;
        match groups.last_mut() {
            Some((group, keys))
                if group.len() < limits::ENTRY_COMMANDS_MAX
                    && bytes <= limits::ENTRY_BYTES_MAX
                    && *keys + its_keys <= limits::ENTRY_KEYS_MAX =>
            {
                group.push(command);
                *keys += its_keys;
            }
            _ => {
                bytes = size;
                groups.push((vec![command], its_keys));
            }
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use conclave_proto::internal::Origin;

    use super::*;

    #[test]
    fn commands_share_an_entry_up_to_a_number_of_keys() {
        let keys = [4_000, 96, 0, 1, 5_000, 0];
        let command = |number| Command {
            origin: Some(Origin {
                number,
                ..Origin::default()
            }),
            ..Command::default()
        };
        let touched = |command: &Command| {
            let number = command.origin.as_ref().map_or(0, |origin| origin.number);
            keys[usize::try_from(number).unwrap_or_default()]
        };
        let groups = split_commands((0..6).map(command).collect(), touched);
        let groups: Vec<(Vec<usize>, usize)> = groups
            .iter()
            .map(|(group, keys)| (group.iter().map(touched).collect(), *keys))
            .collect();
        let expected = [
            (vec![4_000, 96, 0], 4_096),
            (vec![1], 1),
            (vec![5_000], 5_000),
            (vec![0], 0),
        ];
        assert_eq!(groups, expected);
    }
}
