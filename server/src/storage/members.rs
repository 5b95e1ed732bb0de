//! Reads and writes `members.json`, which lists the cluster's members, IDs and addresses.
//!
//! It is written on first start and on every membership change. As in etcd, it overrides the
//! `initial-*` flags, so a directory stays usable when their addresses, names or token change.
//! A directory of version 0.1.0 lacks this file. Its IDs then follow from the flags.

use std::{fmt::Write as _, fs, io, path::Path};

use conclave_core::{
    ids::NodeId,
    roster::{Roster, Seat, Suffrage},
};
use prost::Message as _;
use serde_json::{Value, json};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    config::{
        options::DEFAULT_NAME,
        topology::{Member, Topology},
    },
    storage::{self, StorageError},
};

pub(crate) const FILE: &str = "members.json";
/// The format version. Newer ones are rejected.
const FORMAT: u64 = 1;

/// Reads the stored members, if any. `name` comes from the flags and may rename this member.
///
/// Fails if `name` belongs to another member, since the directory is then probably the wrong one.
pub(crate) fn read(data_dir: &Path, name: &str) -> Result<Option<Topology>, StorageError> {
    let Some(mut topology) = load(data_dir)? else {
        return Ok(None);
    };
    if topology.own().name != name
        && let Some(other) = topology.others().find(|member| member.name == name)
    {
        return Err(StorageError::OtherMember {
            path: data_dir.to_owned(),
            found: topology.own().id,
            own: other.id,
        });
    }
    if name != DEFAULT_NAME {
        topology.rename(name);
    }
    Ok(Some(topology))
}

/// Loads the members exactly as stored.
pub(crate) fn load(data_dir: &Path) -> Result<Option<Topology>, StorageError> {
    let path = data_dir.join(FILE);
    let text = match fs::read(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(StorageError::Io { path, source }),
    };
    let parsed = serde_json::from_slice(&text).ok().as_ref().and_then(parse);
    parsed.map(Some).ok_or(StorageError::Members { path })
}

/// Writes the members atomically, unless they are unchanged.
pub(crate) fn write(data_dir: &Path, topology: &Topology) -> io::Result<()> {
    let path = data_dir.join(FILE);
    let text = format!("{:#}\n", describe(topology));
    if fs::read(&path).is_ok_and(|before| before == text.as_bytes()) {
        return Ok(());
    }
    storage::replace_file(&path, text.as_bytes())
}

fn describe(topology: &Topology) -> Value {
    let members = topology.members().iter().map(|member| {
        json!({
            "id": member.id.to_string(),
            "name": member.name,
            "peer_url": member.peer_url.recorded(),
            "suffrage": member.suffrage.as_str_name(),
            "incarnation": format!("{:x}", member.incarnation),
        })
    });
    json!({
        "format": FORMAT,
        "cluster": format!("{:x}", topology.cluster),
        "own": topology.own().id.to_string(),
        "members": members.collect::<Vec<_>>(),
        "version": topology.version,
        "removed": topology.removed.iter().map(NodeId::to_string).collect::<Vec<_>>(),
        "checksum": checksum(topology),
    })
}

/// Covers all of the file's contents, to detect a corrupt address or ID.
fn checksum(topology: &Topology) -> String {
    let mut text = format!("{FORMAT} {:x} {}", topology.cluster, topology.own().id);
    for member in topology.members() {
        let url = member.peer_url.with_tls(false);
        write!(text, "\n{} {} {url}", member.id, member.name).expect("String writes cannot fail");
    }
    let mut bytes = text.into_bytes();
    // Founding members have no further fields.
    let is_founder = |it: &Member| it.suffrage == Suffrage::Voter && it.incarnation == 0;
    if topology.version > 0 || !topology.members().iter().all(is_founder) {
        bytes.extend(topology.membership().to_schema().encode_to_vec());
    }
    format!("{:x}", xxh3_64(&bytes))
}

fn parse(file: &Value) -> Option<Topology> {
    let text = |value: &Value, field: &str| Some(value.get(field)?.as_str()?.to_owned());
    let id = |value: &Value, field: &str| u64::from_str_radix(&text(value, field)?, 16).ok();
    if file.get("format")?.as_u64()? != FORMAT {
        return None;
    }
    let members = file.get("members")?.as_array()?.iter().map(|member| {
        let suffrage = text(member, "suffrage").and_then(|it| Suffrage::from_str_name(&it));
        let parsed = Seat {
            name: text(member, "name")?,
            peer_url: text(member, "peer_url")?,
            suffrage: suffrage.unwrap_or_default(),
            incarnation: id(member, "incarnation").unwrap_or_default(),
        };
        Some((NodeId(id(member, "id")?), parsed))
    });
    let removed = file["removed"].as_array().into_iter().flatten();
    let removed = removed.map(|id| u64::from_str_radix(id.as_str()?, 16).ok().map(NodeId));
    let membership = Roster {
        version: file["version"].as_u64().unwrap_or_default(),
        seats: members.collect::<Option<_>>()?,
        removed: removed.collect::<Option<_>>()?,
    };
    let own = NodeId(id(file, "own")?);
    let own = Member::of(own, membership.seats.get(&own)?)?;
    let topology = Topology::of(id(file, "cluster")?, &own, &membership);
    (text(file, "checksum")? == checksum(&topology)).then_some(topology)
}

#[cfg(test)]
mod tests {

    use conclave_testkit::Scratch;

    use super::*;
    use crate::config::options::Options;

    fn topology(name: &str) -> Topology {
        let members = ["a=http://h:1", "b=http://h:2", "c\"=http://[::1]:3"];
        let options = Options {
            name: name.to_owned(),
            initial_cluster: members.map(str::to_owned).to_vec(),
            ..Options::default()
        };
        options.validate().unwrap().topology
    }

    #[test]
    fn members_are_the_same_when_read_again() {
        let path = Scratch::new("members");
        assert_eq!(read(&path, "a").unwrap(), None);
        write(&path, &topology("a")).unwrap();
        assert_eq!(read(&path, "a").unwrap(), Some(topology("a")));
        assert_eq!(read(&path, DEFAULT_NAME).unwrap(), Some(topology("a")));
        let renamed = read(&path, "new").unwrap().unwrap();
        assert_eq!(renamed.own().name, "new");
        assert_eq!(renamed.own().id, topology("a").own().id);
        assert!(matches!(
            read(&path, "b"),
            Err(StorageError::OtherMember { .. })
        ));
    }

    #[test]
    fn a_corrupt_member_list_is_rejected() {
        let path = Scratch::new("members");
        let is_rejected = |text: &str| {
            fs::write(path.join(FILE), text).unwrap();
            matches!(read(&path, "a"), Err(StorageError::Members { .. }))
        };
        assert!(is_rejected(""));
        assert!(is_rejected("{}"));
        assert!(is_rejected(
            r#"{"format":2,"cluster":"1","own":"1","members":[]}"#
        ));
        assert!(is_rejected(
            r#"{"format":1,"cluster":"1","own":"1","members":[]}"#
        ));
        write(&path, &topology("a")).unwrap();
        let text = fs::read_to_string(path.join(FILE)).unwrap();
        assert!(!is_rejected(&text) && is_rejected(&text.replace("h:2", "h:3")));
    }
}
