//! Judges the variables and keys that name no setting.
//!
//! With `CONCLAVE_TRUSTED_CA` for `CONCLAVE_TRUSTED_CA_FILE`, a server would admit clients without
//! certificates. So a misspelled setting must stop the start. But a server's environment also has
//! variables that are meant for others, such as `CONCLAVE_VERSION` for an installer.
//!
//! The rule: a variable is misspelled if it resembles a setting, unless it is known to have another
//! purpose. Nothing but settings belongs into the configuration file.

/// The variables of the clients, and those that commands set for the programs that they run.
const FOR_OTHERS: [&str; 26] = [
    "auth-jwt-token",
    "auth-jwt-token-file",
    "binary",
    "cacert",
    "cert",
    "create-revision",
    "direct-calls",
    "election-key",
    "election-name",
    "election-term",
    "endpoints",
    "event",
    "job",
    "key",
    "lease",
    "namespace",
    "password",
    "postgres-url",
    "prev-value",
    "queue",
    "revision",
    "session",
    "slot",
    "user",
    "value",
    "watchdog",
];
const PREFIXES_FOR_OTHERS: [&str; 4] = ["guard-", "job-", "lock-", "service-"];
/// A shorter name is the beginning of a setting only by chance.
const BEGINNING_MIN: usize = 3;

/// Whether a variable has another purpose. Its name is written like a flag's, without its prefix.
pub(super) fn is_for_others(name: &str) -> bool {
    // Kubernetes sets such variables for each Service, as CONCLAVE_PEERS_PORT_2380_TCP.
    let words = Vec::from_iter(name.split('-'));
    let is_link = words.windows(2).any(|pair| match pair {
        ["service", "host" | "port"] => true,
        [first, second] => *first == "port" && second.parse::<u16>().is_ok(),
        _ => false,
    });
    is_link
        || words.last() == Some(&"port") && !name.starts_with("socket-")
        || FOR_OTHERS.contains(&name)
        || PREFIXES_FOR_OTHERS.iter().any(|it| name.starts_with(it))
}

/// The setting that `name` is most like, among those that it resembles if there are any.
pub(super) fn nearest<'a>(name: &str, settings: &[&'a str]) -> Option<&'a str> {
    // `peer-ca-file` is nearer to `peer-trusted-ca-file` than to `peer-crl-file`.
    let rank = |it: &&str| {
        let distance = strsim::damerau_levenshtein(name, it);
        let is_close = distance <= 1 || has_words_of(it, name);
        (!resembles(name, it), !is_close, distance)
    };
    settings.iter().copied().min_by_key(rank)
}

/// Whether `name` is the beginning of a setting, has a slip of the finger, has a word too few or many, or
/// ends in other words.
pub(super) fn resembles(name: &str, setting: &str) -> bool {
    let slips_max = if setting.len() < 7 { 1 } else { 2 };
    let words = Vec::from_iter(name.split('-'));
    let first_two = Vec::from_iter(setting.split('-').take(2));
    // A server without its list begins a cluster of its own.
    let is_list = words.len() == 2 && (words.contains(&"members") || name == "member-list");
    name.len() >= BEGINNING_MIN && setting.starts_with(name)
        || strsim::damerau_levenshtein(name, setting) <= slips_max
        || has_words_of(name, setting)
        || has_words_of(setting, name)
        || first_two.len() == 2 && name.starts_with(&first_two.join("-"))
        || setting == "members" && is_list
}

/// Whether `other` has several words, and `one` has them all.
fn has_words_of(one: &str, other: &str) -> bool {
    let has = |word| one.split('-').any(|it| it == word);
    other.contains('-') && other.split('-').all(has)
}
