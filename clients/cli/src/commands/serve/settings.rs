//! Merges the flags and environment variables of `conclave serve`, following etcd's rules, into a
//! command line for clap that contains each setting once.

use std::{
    collections::{BTreeMap, btree_map::Entry},
    ffi::{OsStr, OsString},
    os::unix::ffi::OsStrExt as _,
    path::PathBuf,
};

use clap::{Arg, Args as _, Command};
use conclave_server::storage;

use super::{
    ServeArgs, config_file,
    etcd_flags::{EtcdFlag, Outcome},
    exit_codes::Retry,
    unknown,
};
use crate::common::{
    failure::{Failure, USAGE},
    flags::{self, boolean, entries},
    output,
};

/// Environment variable prefixes. The first takes precedence.
const CONCLAVE_PREFIX: &str = "CONCLAVE_";
const ETCD_PREFIX: &str = "ETCD_";
const CONFIG_FILE: &str = "config-file";
/// A list whose entries have commas of their own, so it is neither split nor rid of repetitions.
const AUTH_ISSUERS: &str = "auth-issuers";
/// Informational flags. They work regardless of other settings and do not start a server.
const INFO_FLAGS: [&str; 4] = ["--help", "-h", "--version", "-V"];
const DATA_DIR: &str = "data-dir";
const TRUSTED_NETWORK: &str = "trusted-network";
const ETCD_STYLE: &str = "etcd-style";
/// Without `--members`, any of these makes a start one in etcd's style, for which etcd's rules hold: its
/// addresses need no protection, and what is unknown to etcd's variables and file gets only a warning.
const SIGNS_OF_ETCD: [&str; 7] = [
    "initial-cluster",
    "discovery-token",
    "discovery-endpoints",
    "discovery-srv",
    "listen-client-urls",
    "listen-client-http-urls",
    "listen-peer-urls",
];
/// Settings that may contain a password, and so are neither trimmed nor quoted in messages.
const SECRETS: [&str; 4] = [
    "root-password",
    "discovery-user",
    "discovery-password",
    "discovery-auth-token",
];

/// Rewrites the command line of `conclave serve` for clap.
pub(crate) fn prepare(
    args: Vec<OsString>,
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> Result<Vec<OsString>, Failure> {
    let mut settings = Settings::new();
    let prepared = settings.merge(args, environment);
    // Only now is the format known, which any of the sources may set.
    let format = settings.given.get("log-format");
    if format.is_some_and(|given| given.value.as_bytes().trim_ascii() == b"json") {
        output::report_as_json();
    }
    for warning in &settings.warnings {
        output::report_line(warning);
    }
    prepared
}

/// Joins clap's error into one line, since operators check the last stderr line when startup fails.
pub(crate) fn in_one_line(error: &clap::Error) -> Failure {
    let text = error.render().to_string();
    let text = text.strip_prefix("error: ").unwrap_or(&text);
    let is_reason = |line: &&str| {
        let is_hint = line.starts_with("Usage: ") || line.starts_with("For more information");
        !line.is_empty() && !is_hint
    };
    let reasons: Vec<&str> = text.lines().map(str::trim).filter(is_reason).collect();
    Failure::new(USAGE, reasons.join("; "))
}

/// The provided settings, by name.
struct Settings {
    /// The definitions of this server's own flags.
    serve: Command,
    given: BTreeMap<String, Given>,
    /// Provided names that match no setting.
    unknown: Vec<(String, Given)>,
    /// The values of `data-dir` that another source overrides.
    other_data_dirs: Vec<Given>,
    warnings: Vec<String>,
}

struct Given {
    /// The flag or variable as the user wrote it, for messages.
    origin: String,
    value: OsString,
}

impl Settings {
    fn new() -> Self {
        Self {
            serve: ServeArgs::augment_args(Command::new("serve")),
            given: BTreeMap::new(),
            unknown: Vec::new(),
            other_data_dirs: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Reads all sources, and returns the command line for clap.
    fn merge(
        &mut self,
        args: Vec<OsString>,
        environment: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Vec<OsString>, Failure> {
        let mut args = args.into_iter();
        let mut prepared: Vec<OsString> = args.by_ref().take(2).collect();
        // Errors wait until all sources are read, since a later one may set their format.
        let rest = self.read_flags(args);
        let is_question = |arg: &OsString| INFO_FLAGS.iter().any(|it| arg == it);
        if rest.iter().flatten().any(is_question) {
            prepared.extend(rest?);
            return Ok(prepared);
        }
        let variables = variables(environment);
        self.read_variables(&variables, CONCLAVE_PREFIX);
        let file = self.read_file(&variables);
        self.read_variables(&variables, ETCD_PREFIX);
        self.read_bitnami_variable(&variables);
        let is_etcd_style = self.is_etcd_style();
        let known = self.check_unknown(is_etcd_style);
        prepared.extend(rest?);
        file?;
        known?;
        self.given.remove(ETCD_STYLE);
        self.write(&mut prepared)?;
        self.check_data_dir()?;
        prepared.extend(is_etcd_style.then(|| format!("--{ETCD_STYLE}").into()));
        Ok(prepared)
    }

    fn is_etcd_style(&self) -> bool {
        let is_set = |name: &&str| {
            let given = self.given.get(*name);
            given.is_some_and(|it| !entries(&it.value.to_string_lossy()).is_empty())
        };
        !is_set(&"members") && SIGNS_OF_ETCD.iter().any(is_set)
    }

    /// Bitnami's image of etcd has a variable with which the operator trusts the network, or does not.
    fn read_bitnami_variable(&mut self, variables: &BTreeMap<OsString, OsString>) {
        const VARIABLE: &str = "ALLOW_NONE_AUTHENTICATION";
        let Some(value) = variables.get(OsStr::new(VARIABLE)) else {
            return;
        };
        let (name, meaning) = match value.to_ascii_lowercase().as_bytes().trim_ascii() {
            b"yes" | b"true" | b"1" => (TRUSTED_NETWORK, "all"),
            _ => ("protect-clients", "true"),
        };
        self.take_unless_given(name, VARIABLE.to_owned(), meaning.into());
    }

    /// Rejects an empty data directory that hides one with data. A unit file may set the variable, while
    /// the operator has edited the configuration file.
    fn check_data_dir(&self) -> Result<(), Failure> {
        let chosen = self.given.get(DATA_DIR);
        let chosen = chosen.filter(|it| storage::is_new(it.value.as_ref()));
        let mut others = self.other_data_dirs.iter();
        let hidden = others.find(|it| storage::has_state(it.value.as_ref()));
        let Some((chosen, hidden)) = chosen.zip(hidden) else {
            return Ok(());
        };
        let message = format!(
            "{} names the empty {}, but overrides {}, whose {} has data; make them agree",
            chosen.origin,
            chosen.value.display(),
            hidden.origin,
            hidden.value.display()
        );
        Err(Failure::new(USAGE, message))
    }

    fn own(&self, name: &str) -> Option<&Arg> {
        let mut flags = self.serve.get_arguments();
        flags.find(|flag| flag.get_long() == Some(name))
    }

    /// Extracts the settings from the command line and returns the remaining arguments.
    fn read_flags(
        &mut self,
        args: impl Iterator<Item = OsString>,
    ) -> Result<Vec<OsString>, Failure> {
        let mut rest = Vec::new();
        let mut args = args.peekable();
        while let Some(arg) = args.next() {
            let Some((flag, value)) = split_flag(&arg) else {
                rest.push(arg);
                continue;
            };
            let name = stable_name(flag);
            let takes_next = match (self.own(name), EtcdFlag::find(name)) {
                (Some(own), _) => flags::takes_next(own),
                (None, Some(theirs)) => !theirs.is_switch,
                // An experimental flag from an etcd version that is not in our list.
                (None, None) if flag != name => args.peek().is_some_and(|next| !is_flag(next)),
                (None, None) => {
                    rest.push(two_dashes(&arg));
                    continue;
                }
            };
            let origin = format!("--{flag}");
            let value = match value {
                Some(value) => value.to_owned(),
                None if takes_next => args.next().ok_or_else(|| {
                    Failure::new(USAGE, format!("{origin} needs a value: {origin}=..."))
                })?,
                None => "true".into(),
            };
            self.take_flag(name, Given { origin, value });
        }
        Ok(rest)
    }

    /// For a repeated flag, the last value wins; lists are concatenated.
    fn take_flag(&mut self, name: &str, given: Given) {
        let is_list = self.own(name).is_some_and(is_list);
        match self.given.entry(name.to_owned()) {
            Entry::Occupied(before) if is_list || name == AUTH_ISSUERS => {
                let warning = format!("--{name} was given more than once; merging the lists");
                self.warnings.extend(is_list.then_some(warning));
                let list = &mut before.into_mut().value;
                list.push(",");
                list.push(given.value);
            }
            Entry::Occupied(mut before) => {
                before.insert(given);
            }
            Entry::Vacant(place) => {
                place.insert(given);
            }
        }
    }

    /// Fills in unset settings from the variables with this prefix.
    fn read_variables(&mut self, variables: &BTreeMap<OsString, OsString>, prefix: &str) {
        for (variable, value) in variables {
            let origin = variable.to_string_lossy();
            if let Some(name) = name_of(&origin).filter(|_| origin.starts_with(prefix))
                && !unknown::is_for_others(&name)
                // With that in its environment, a service would never serve.
                && name != "check"
            {
                self.take_unless_given(&name, origin.to_string(), value.clone());
            }
        }
    }

    /// Fills in unset settings from the configuration file, if any, and reports overridden ones.
    fn read_file(&mut self, variables: &BTreeMap<OsString, OsString>) -> Result<(), Failure> {
        if !self.given.contains_key(CONFIG_FILE)
            && let Some(file) = variables.get(OsStr::new("ETCD_CONFIG_FILE"))
        {
            self.take_unless_given(CONFIG_FILE, "ETCD_CONFIG_FILE".to_owned(), file.clone());
        }
        let Some(Given { value, .. }) = self.given.get(CONFIG_FILE) else {
            return Ok(());
        };
        let retry = self.given.get("exit-to-retry").and_then(Given::as_switch);
        Retry(retry == Some(true)).check_file(CONFIG_FILE, Some(value))?;
        let path = PathBuf::from(value);
        for (key, value) in config_file::read(&path, &self.serve)? {
            let origin = format!("`{key}` in {}", path.display());
            if let Some(other) = self.take_unless_given(&key, origin.clone(), value.into()) {
                self.warnings.push(format!("{other} overrides {origin}"));
            }
        }
        Ok(())
    }

    /// Stores a setting, or returns the origin of the one that overrides it.
    fn take_unless_given(&mut self, name: &str, origin: String, value: OsString) -> Option<String> {
        let name = stable_name(name);
        if self.own(name).is_none() && EtcdFlag::find(name).is_none() {
            self.unknown
                .push((name.to_owned(), Given { origin, value }));
            return None;
        }
        match self.given.entry(name.to_owned()) {
            Entry::Occupied(given) => {
                let other = (name == DATA_DIR).then_some(Given { origin, value });
                self.other_data_dirs.extend(other);
                Some(given.get().origin.clone())
            }
            Entry::Vacant(place) => {
                place.insert(Given { origin, value });
                None
            }
        }
    }

    /// Rejects the names that are misspelled, by the rules of [`unknown`], and warns of the others.
    fn check_unknown(&mut self, is_etcd_style: bool) -> Result<(), Failure> {
        let visible = self.serve.get_arguments().filter(|it| !it.is_hide_set());
        let settings = visible.filter_map(Arg::get_long).chain(["root-password"]);
        let settings = Vec::from_iter(settings);
        let (mut misspelled, mut ignored) = (Vec::new(), Vec::new());
        for (name, given) in &self.unknown {
            let origin = given.origin.as_str();
            let nearest = unknown::nearest(&name.replace('_', "-"), &settings).unwrap_or_default();
            // A misspelled `members` would itself make the start one in etcd's style.
            let is_ours = origin.starts_with(CONCLAVE_PREFIX)
                || !given.is_variable() && unknown::resembles(name, "members");
            if is_etcd_style && !is_ours
                || given.is_variable() && !unknown::resembles(name, nearest)
            {
                ignored.push(origin);
            } else if let Some((prefix, _)) = origin.split_once('_').filter(|_| given.is_variable())
            {
                let nearest = nearest.to_uppercase().replace('-', "_");
                misspelled.push(format!(
                    "{origin} is no setting; did you mean {prefix}_{nearest}?"
                ));
            } else {
                misspelled.push(format!("{origin} is no setting; did you mean `{nearest}`?"));
            }
        }
        if !ignored.is_empty() {
            let warning = format!("ignoring unknown settings: {}", ignored.join(", "));
            self.warnings.push(warning);
        }
        if misspelled.is_empty() {
            Ok(())
        } else {
            Err(Failure::new(USAGE, misspelled.join(" ")))
        }
    }

    /// Appends the supported settings to a command line and validates the unsupported etcd ones.
    fn write(&mut self, line: &mut Vec<OsString>) -> Result<(), Failure> {
        for (name, given) in &self.given {
            match self.own(name) {
                Some(own) => line.extend(given.as_flag(own)?),
                None => self.warnings.extend(given.check(EtcdFlag::find(name))?),
            }
        }
        Ok(())
    }
}

impl Given {
    fn is_variable(&self) -> bool {
        name_of(&self.origin).is_some()
    }

    fn as_switch(&self) -> Option<bool> {
        self.value.to_str().and_then(boolean)
    }

    fn as_flag(&self, own: &Arg) -> Result<Option<OsString>, Failure> {
        let name = own.get_long().unwrap_or_default();
        let mut flag = OsString::from(format!("--{name}"));
        if !flags::takes_next(own) {
            let is_on = self.as_switch().ok_or_else(|| {
                let message = format!(
                    "{} is {:?}; it must be true or false",
                    self.origin, self.value
                );
                Failure::new(USAGE, message)
            })?;
            if own.is_require_equals_set() {
                flag.push(format!("={is_on}"));
                return Ok(Some(flag));
            }
            return Ok(is_on.then_some(flag));
        }
        flag.push("=");
        match self.value.to_str() {
            // Neither systemd nor Docker strips a comment at the end of a line.
            Some(value) if self.is_variable() && !is_free_text(name) && has_comment(value) => {
                let origin = &self.origin;
                let message =
                    format!("{origin} ends in a comment: `{value}`; give that its own line");
                Err(Failure::new(USAGE, message))
            }
            Some(value) if is_list(own) => {
                let list = entries(value);
                flag.push(list.join(","));
                Ok((!list.is_empty()).then_some(flag))
            }
            Some(value) if !SECRETS.contains(&name) => {
                flag.push(self.clean(value, own)?);
                Ok(Some(flag))
            }
            _ => {
                flag.push(&self.value);
                Ok(Some(flag))
            }
        }
    }

    /// Trims a value. Rejects surrounding quotes, which some environment file parsers keep, and
    /// spaces around a path: either would start the server with a different, empty data directory.
    fn clean<'a>(&self, value: &'a str, own: &Arg) -> Result<&'a str, Failure> {
        let trimmed = value.trim();
        let is_quoted =
            |quote| trimmed.len() > 1 && trimmed.starts_with(quote) && trimmed.ends_with(quote);
        let is_path = own.get_long() == Some(DATA_DIR);
        let what = match trimmed {
            _ if is_quoted('"') || is_quoted('\'') => "quotes",
            _ if is_path && trimmed != value => "spaces",
            _ => return Ok(trimmed),
        };
        let message = format!(
            "{} has {what} around it: `{value}`; remove them",
            self.origin
        );
        Err(Failure::new(USAGE, message))
    }

    /// Ignores or rejects an unsupported etcd setting. Returns the warning, if it deserves one.
    fn check(&self, flag: Option<&EtcdFlag>) -> Result<Option<String>, Failure> {
        let Self { origin, value } = self;
        let value = value.to_string_lossy();
        match flag.map_or(Outcome::Ignored, |flag| flag.outcome(&value)) {
            Outcome::Idle => Ok(None),
            Outcome::Ignored => Ok(Some(format!("{origin} has no effect; ignoring it"))),
            Outcome::Rejected(reason) => {
                let message = format!("{origin} is `{value}`, but {reason}");
                Err(Failure::new(USAGE, message))
            }
        }
    }
}

/// The names of the server's own settings.
pub(crate) fn names() -> Vec<String> {
    let serve = Settings::new().serve;
    let names = serve.get_arguments().filter_map(Arg::get_long);
    names.map(str::to_owned).collect()
}

/// The setting that a variable would name, if it has the prefix for that.
pub(crate) fn name_of(variable: &str) -> Option<String> {
    let mut prefixes = [CONCLAVE_PREFIX, ETCD_PREFIX].into_iter();
    let name = prefixes.find_map(|it| variable.strip_prefix(it))?;
    Some(stable_name(&name.to_lowercase().replace('_', "-")).to_owned())
}

fn is_free_text(setting: &str) -> bool {
    SECRETS.contains(&setting) || setting == "initial-cluster-token"
}

fn has_comment(value: &str) -> bool {
    value.split_whitespace().any(|word| word.starts_with('#'))
}

/// The non-empty environment variables.
fn variables(
    environment: impl IntoIterator<Item = (OsString, OsString)>,
) -> BTreeMap<OsString, OsString> {
    let variables = environment.into_iter();
    variables
        .map(|(variable, value)| (variable, without_carriage_return(&value)))
        .filter(|(_, value)| !value.is_empty())
        .collect()
}

/// Strips the trailing carriage return left by environment files with Windows line endings.
fn without_carriage_return(value: &OsStr) -> OsString {
    let bytes = value.as_bytes();
    OsStr::from_bytes(bytes.strip_suffix(b"\r").unwrap_or(bytes)).to_owned()
}

/// Strips the `experimental-` prefix that etcd flags carry until they are stabilized.
pub(super) fn stable_name(flag: &str) -> &str {
    flag.strip_prefix("experimental-").unwrap_or(flag)
}

fn is_list(own: &Arg) -> bool {
    own.get_value_delimiter().is_some()
}

/// Splits a flag with one or two dashes into its name and the optional value after `=`.
fn split_flag(arg: &OsStr) -> Option<(&str, Option<&OsStr>)> {
    let flag = arg.as_bytes().strip_prefix(b"-")?;
    let flag = flag.strip_prefix(b"-").unwrap_or(flag);
    let end = flag.iter().position(|byte| *byte == b'=');
    let (name, value) = match end {
        Some(end) => (&flag[..end], Some(OsStr::from_bytes(&flag[end + 1..]))),
        None => (flag, None),
    };
    Some((std::str::from_utf8(name).ok()?, value))
}

fn is_flag(arg: &OsStr) -> bool {
    arg.as_bytes().starts_with(b"-")
}

/// Turns `-name` into `--name`; single letters keep one dash.
fn two_dashes(arg: &OsStr) -> OsString {
    match arg.to_str().and_then(|arg| arg.strip_prefix('-')) {
        Some(flag) if flag.len() > 1 && !flag.starts_with('-') => format!("--{flag}").into(),
        _ => arg.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prepared(line: &str, environment: &[(&str, &str)]) -> Result<String, Failure> {
        let args = line.split(' ').map(OsString::from).collect();
        let environment = environment.iter();
        let environment = environment.map(|(name, value)| (name.into(), value.into()));
        let args = prepare(args, environment)?;
        let args: Vec<&str> = args.iter().map(|arg| arg.to_str().unwrap()).collect();
        Ok(args.join(" ").replace(" --etcd-style", ""))
    }

    fn flags(line: &str) -> String {
        prepared(&format!("conclave serve {line}"), &[])
            .unwrap()
            .replace("conclave serve", "")
            .trim()
            .to_owned()
    }

    fn rejection(line: &str) -> String {
        let failure = prepared(&format!("conclave serve {line}"), &[]).unwrap_err();
        assert_eq!(failure.code, USAGE, "{line}");
        failure.message
    }

    #[test]
    fn flags_may_begin_with_one_or_two_dashes() {
        assert_eq!(flags("-name a -data-dir=/x"), "--data-dir=/x --name=a");
        assert_eq!(flags("-o json -no-such"), "-o json --no-such");
    }

    #[test]
    fn a_value_that_begins_with_a_dash_is_not_taken_for_a_flag() {
        let line = "--name -force-new-cluster --quota-backend-bytes -1";
        let read = "--name=-force-new-cluster --quota-backend-bytes=-1";
        assert_eq!(flags(line), read);
        assert!(rejection("--name").contains("--name needs a value"));
        assert!(rejection("--auth-token").contains("--auth-token needs a value"));
    }

    #[test]
    fn a_boolean_flag_takes_a_value_only_after_an_equals_sign() {
        for switch in [
            "--experimental-initial-corrupt-check",
            "--experimental-of-some-other-version",
            "--pre-vote",
            "--stop-on-stdin-eof=false",
        ] {
            let line = format!("{switch} --initial-cluster a=http://h:1");
            assert_eq!(flags(&line), "--initial-cluster=a=http://h:1", "{switch}");
        }
        assert_eq!(flags("--stop-on-stdin-eof --name a").split(' ').count(), 2);
        assert_eq!(
            flags("--experimental-corrupt-check-time 5m --name a"),
            "--name=a"
        );
        assert_eq!(flags("--experimental-other 5 --name a"), "--name=a");
        assert_eq!(flags("--pre-vote true"), "true");
    }

    #[test]
    fn a_repeated_flag_overrides_the_earlier_one_and_repeated_lists_are_joined() {
        assert_eq!(flags("--name a --name=b"), "--name=b");
        assert_eq!(flags("--force-new-cluster --force-new-cluster=false"), "");
        let line = "--initial-cluster a=http://h:1 --initial-cluster b=http://i:1";
        let read = "--initial-cluster=a=http://h:1,b=http://i:1";
        assert_eq!(flags(line), read);
    }

    #[test]
    fn spaces_are_trimmed_or_rejected_and_quotes_are_rejected() {
        assert_eq!(flags("--name=\ta"), "--name=a");
        assert!(rejection("--data-dir=/d\t").contains("--data-dir has spaces around it"));
        for quoted in ["--data-dir='/d'", "--name=\"a\""] {
            assert!(
                rejection(quoted).contains("has quotes around it"),
                "{quoted}"
            );
        }
    }

    #[test]
    fn passwords_are_kept_verbatim() {
        let environment = [("ETCD_DISCOVERY_PASSWORD", " 'a' ")];
        let read = "conclave serve --discovery-password= 'a' ";
        assert_eq!(prepared("conclave serve", &environment).unwrap(), read);
    }

    #[test]
    fn spaces_and_empty_items_in_lists_are_ignored() {
        let environment = [
            ("ETCD_INITIAL_CLUSTER", " a=http://h:1,\n b=http://i:1, ,"),
            ("ETCD_LISTEN_METRICS_URLS", " , "),
        ];
        let read = "conclave serve --initial-cluster=a=http://h:1,b=http://i:1";
        assert_eq!(prepared("conclave serve", &environment).unwrap(), read);
    }

    #[test]
    fn flags_override_conclave_variables_which_override_etcd_variables() {
        let environment = [
            ("ETCD_NAME", "etcd"),
            ("CONCLAVE_NAME", "ours"),
            ("CONCLAVE_DATA_DIR", ""),
            ("ETCD_DATA_DIR", "/d\r"),
            ("ETCD_INITIAL_CLUSTER", ""),
            ("ETCD_EXPERIMENTAL_WATCH_PROGRESS_NOTIFY_INTERVAL", "5s"),
            ("ETCD_CERT_FILE", ""),
            ("ETCD_ON_K8S", "yes"),
            ("NAME", "nobody's"),
        ];
        let prepared = |line| prepared(line, &environment).unwrap();
        let rest = "--watch-progress-notify-interval=5s";
        assert_eq!(
            prepared("conclave serve"),
            format!("conclave serve --data-dir=/d --name=ours {rest}")
        );
        assert_eq!(
            prepared("conclave serve --name given"),
            format!("conclave serve --data-dir=/d --name=given {rest}")
        );
    }

    #[test]
    fn config_file_ranks_between_conclave_and_etcd_variables() {
        let directory = conclave_testkit::Scratch::new("settings");
        let file = directory.join("etcd.yml");
        std::fs::write(&file, "name: file\ndata-dir: /f\nmax-txn-ops: 5\n").unwrap();
        let environment = [
            ("ETCD_CONFIG_FILE", file.to_str().unwrap()),
            ("ETCD_MAX_TXN_OPS", "7"),
            ("ETCD_LOG_LEVEL", "debug"),
            ("CONCLAVE_DATA_DIR", "/ours"),
        ];
        let line = prepared("conclave serve --name given", &environment).unwrap();
        let config = format!("--config-file={}", file.display());
        let rest = "--data-dir=/ours --log-level=debug --max-txn-ops=5 --name=given";
        assert_eq!(line, format!("conclave serve {config} {rest}"));
    }

    #[test]
    fn a_misspelled_variable_is_rejected_with_the_nearest_setting() {
        for (variable, nearest) in [
            ("CONCLAVE_TRUSTED_CA", "CONCLAVE_TRUSTED_CA_FILE?"),
            ("CONCLAVE_MEMBER", "CONCLAVE_MEMBERS?"),
            ("CONCLAVE_DATADIR", "CONCLAVE_DATA_DIR?"),
            ("CONCLAVE_NAEM", "CONCLAVE_NAME?"),
            ("CONCLAVE_PEER_CA_FILE", "CONCLAVE_PEER_TRUSTED_CA_FILE?"),
            ("CONCLAVE_TRUSTED_CA_PATH", "CONCLAVE_TRUSTED_CA_FILE?"),
            ("CONCLAVE_DATA_DIRECTORY", "CONCLAVE_DATA_DIR?"),
            ("CONCLAVE_ROOT_PASSWD", "CONCLAVE_ROOT_PASSWORD?"),
            ("CONCLAVE_MEMBER_LIST", "CONCLAVE_MEMBERS?"),
            ("CONCLAVE_CLUSTER_MEMBERS", "CONCLAVE_MEMBERS?"),
            ("CONCLAVE_CLIENT_TRUSTED_CA_FILE", "TRUSTED_CA_FILE?"),
            ("ETCD_CLIENT_CERT_AUHT", "ETCD_CLIENT_CERT_AUTH?"),
        ] {
            let failure = prepared("conclave serve", &[(variable, "x")]).unwrap_err();
            assert!(failure.message.contains(nearest), "{failure}");
        }
        let in_etcd_style = "conclave serve --listen-peer-urls http://h:1";
        assert!(prepared(in_etcd_style, &[("ETCD_CLIENT_CERT_AUHT", "1")]).is_ok());
        assert!(prepared(in_etcd_style, &[("CONCLAVE_MEMBER", "x")]).is_err());
    }

    #[test]
    fn variables_with_other_purposes_stop_no_start() {
        let ours = "VERSION MEMBER_ID HOME OPTS IMAGE URL QUEUE CERT KEY JOB_KEY LOCK_NAME ELECTION_NAME PORT \
            SERVICE_HOST PORT_2379_TCP_ADDR PEERS_SERVICE_PORT_PEER METRICS_PORT AUTH_JWT_TOKEN_FILE";
        let etcds = "VERSION DAEMON_USER VOLUME_DIR ON_K8S DISABLE_STORE_MEMBER_ID";
        for (prefix, names) in [(CONCLAVE_PREFIX, ours), (ETCD_PREFIX, etcds)] {
            for name in names.split_whitespace() {
                let line = prepared("conclave serve", &[(&format!("{prefix}{name}"), "x")]);
                assert_eq!(line.unwrap(), "conclave serve");
            }
        }
        let line = prepared("conclave serve", &[("CONCLAVE_CHECK", "1")]);
        assert_eq!(line.unwrap(), "conclave serve");
        for setting in names() {
            assert!(!unknown::is_for_others(&setting), "{setting}");
        }
    }

    #[test]
    fn a_comment_after_a_variable_is_rejected() {
        let failure = prepared("conclave serve", &[("CONCLAVE_NAME", "a  # first")]).unwrap_err();
        assert!(failure.message.contains("ends in a comment"), "{failure}");
        assert!(prepared("conclave serve", &[("CONCLAVE_NAME", "a#1")]).is_ok());
    }

    #[test]
    fn unsupported_flags_are_ignored_or_rejected() {
        assert_eq!(
            flags("--max-wals 5 --pre-vote --name a --wal-dir=/w"),
            "--name=a"
        );
        assert!(rejection("--proxy on").contains("--proxy is `on`"));
        assert!(rejection("--config-file /none").contains("--config-file /none"));
        let environment = [("ETCD_DISCOVERY", "/d")];
        let failure = prepared("conclave serve", &environment).unwrap_err();
        assert!(failure.message.starts_with("ETCD_DISCOVERY is `/d`"));
        assert_eq!(flags("--force-new-cluster=false --proxy=off"), "");
    }

    #[test]
    fn help_is_shown_even_if_the_environment_has_unsupported_settings() {
        let environment = [("ETCD_DISCOVERY", "/c"), ("ETCD_NAME", "a")];
        let line = "conclave serve --help";
        assert_eq!(prepared(line, &environment).unwrap(), line);
    }

    #[test]
    fn no_supported_flag_is_listed_as_an_unsupported_etcd_flag() {
        let settings = Settings::new();
        let own = settings.serve.get_arguments().filter_map(Arg::get_long);
        for name in own {
            assert!(EtcdFlag::find(name).is_none(), "{name}");
        }
    }
}
