//! The nested values of a JSON or YAML file, and how they become flat keys.

use std::collections::{BTreeMap, BTreeSet};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;

use super::{FILE_BYTES_MAX, FormatError, Parsed, VALUES_MAX, too_many_values};
use crate::config::Entries;

/// The maximum nesting depth, which bounds recursion.
const DEPTH_MAX: usize = 64;
/// What visiting a value costs in addition to its bytes, so that empty values are not free.
const VISIT_BYTES: usize = 16;

/// The index of a node. YAML's aliases refer to a node from several places.
pub(super) type Id = usize;

pub(super) enum Node {
    Text(Bytes),
    List(Vec<Id>),
    Map {
        fields: Vec<Field>,
        /// A map or a list of maps, whose fields apply unless this or an earlier one has the key
        /// (YAML's `<<`). Aliases may merge one long list many times, so it is not copied.
        merged: Option<Id>,
    },
}

pub(super) struct Field {
    pub(super) key: Bytes,
    pub(super) line: usize,
    pub(super) value: Id,
}

/// All nodes of a file, each with its line.
#[derive(Default)]
pub(super) struct Tree(Vec<(Node, usize)>);

impl Tree {
    pub(super) fn add(&mut self, node: Node, line: usize) -> Result<Id, FormatError> {
        // YAML's keys are nodes, too.
        if self.0.len() > 2 * VALUES_MAX {
            return Err(too_many_values(line));
        }
        if let Node::Map { fields, .. } = &node {
            let mut lines = BTreeMap::new();
            for Field { key, line, .. } in fields {
                if let Some(first) = lines.insert(key, *line) {
                    return Err(FormatError::duplicate(key, first, *line));
                }
            }
        }
        self.0.push((node, line));
        Ok(self.0.len() - 1)
    }

    pub(super) fn get(&self, id: Id) -> &Node {
        &self.0[id].0
    }

    /// Returns all values below the map `root`, with their paths as keys.
    pub(super) fn flatten(&self, root: Id) -> Result<Entries, FormatError> {
        let (node, line) = &self.0[root];
        if !matches!(node, Node::Map { .. }) {
            let message = "expected a map of keys to values at the top level";
            return Err(FormatError::at(*line, message));
        }
        let mut walk = Walk {
            tree: self,
            parsed: Parsed::default(),
            lists: BTreeSet::new(),
            bytes_left: FILE_BYTES_MAX,
        };
        for field in walk.fields(root, 0)? {
            walk.visit(field.key.clone(), field.value, field.line, 1)?;
        }
        let mut entries = walk.parsed.into_entries();
        entries.lists = walk.lists;
        Ok(entries)
    }
}

struct Walk<'a> {
    tree: &'a Tree,
    parsed: Parsed,
    lists: BTreeSet<Bytes>,
    /// A few lines of aliases can expand exponentially.
    bytes_left: usize,
}

impl<'a> Walk<'a> {
    fn visit(&mut self, key: Bytes, id: Id, line: usize, depth: usize) -> Result<(), FormatError> {
        check_depth(depth, line)?;
        self.spend(key.len(), line)?;
        let below = |name: &[u8]| Bytes::from([&key[..], b"/", name].concat());
        // `admins:` is what remains of a YAML list once its last item is deleted.
        let node = self.tree.get(id);
        if matches!(node, Node::List(_)) || matches!(node, Node::Text(text) if text.is_empty()) {
            self.lists.insert(key.clone());
        }
        match node {
            Node::Text(text) => {
                self.spend(text.len(), line)?;
                self.parsed.add(key, text.clone(), line)
            }
            Node::List(items) if items.is_empty() => self.parsed.add(key, "[]".into(), line),
            Node::List(items) => items.iter().enumerate().try_for_each(|(index, item)| {
                let key = below(index.to_string().as_bytes());
                self.visit(key, *item, self.tree.0[*item].1, depth + 1)
            }),
            Node::Map { .. } => match &self.fields(id, depth)?[..] {
                [] => self.parsed.add(key, "{}".into(), line),
                fields => fields.iter().try_for_each(|field| {
                    self.visit(below(&field.key), field.value, field.line, depth + 1)
                }),
            },
        }
    }

    /// The fields of a map, including merged ones.
    fn fields(&mut self, id: Id, depth: usize) -> Result<Vec<&'a Field>, FormatError> {
        let (node, line) = &self.tree.0[id];
        let Node::Map { fields, merged } = node else {
            return Err(FormatError::at(*line, "only maps can be merged with `<<`"));
        };
        check_depth(depth, *line)?;
        let mut all = Vec::from_iter(fields);
        let maps = match merged.map(|id| self.tree.get(id)) {
            Some(Node::List(maps)) => maps,
            _ => merged.as_slice(),
        };
        for map in maps {
            let fields = self.fields(*map, depth + 1)?;
            self.spend(
                fields.iter().map(|it| VISIT_BYTES + it.key.len()).sum(),
                *line,
            )?;
            all.extend(fields);
        }
        let mut keys = BTreeSet::new();
        all.retain(|field| keys.insert(&field.key));
        Ok(all)
    }

    fn spend(&mut self, bytes: usize, line: usize) -> Result<(), FormatError> {
        let left = self.bytes_left.checked_sub(VISIT_BYTES + bytes);
        let too_large = || FormatError::at(line, "the file expands to more than 64 MiB");
        self.bytes_left = left.ok_or_else(too_large)?;
        Ok(())
    }
}

pub(super) fn check_depth(depth: usize, line: usize) -> Result<(), FormatError> {
    if depth > DEPTH_MAX {
        Err(FormatError::at(line, "nested more than 64 levels deep"))
    } else {
        Ok(())
    }
}

/// Decodes a binary value, which may be wrapped over several lines.
pub(super) fn binary(base64: &[u8], line: usize) -> Result<Node, FormatError> {
    let mut base64 = base64.to_vec();
    base64.retain(|byte| !byte.is_ascii_whitespace());
    match STANDARD.decode(base64) {
        Ok(bytes) => Ok(Node::Text(bytes.into())),
        Err(_) => Err(FormatError::at(line, "invalid base64")),
    }
}
