//! The SQL that installs or upgrades the schema.

/// The steps that lead from each version of the schema to the next. Version 0 is no schema. Each is a
/// block of PL/pgSQL that is safe to repeat.
const STEPS: [&str; SCHEMA_VERSION] = [include_str!("schema/1.sql"), include_str!("schema/2.sql")];

/// The newest version of the schema.
pub const SCHEMA_VERSION: usize = 2;

const LOCK: &str = "\
-- A concurrent installation waits here. The key is \"conclave\" in ASCII.
PERFORM pg_catalog.pg_advisory_xact_lock(7165066905468892773);
-- That lock does not refresh the session's cache of names, but reading a table does.
PERFORM FROM pg_catalog.pg_namespace LIMIT 1;
";

/// One statement that leads from this version to the newest, unless that is this one; `None` if there is no such version.
///
/// Its body is in plain quotes. Tools that do not know dollar quotes, such as Spring's, would split it at
/// its semicolons, and join lines that must stay apart.
pub fn schema_since(version: usize) -> Option<String> {
    let steps = STEPS.get(version..)?.concat();
    if steps.is_empty() {
        return Some(steps);
    }
    let body = format!("BEGIN\n\n{LOCK}\n{steps}\nEND").replace('\'', "''");
    Some(format!(
        "-- The schema of Conclave, version {SCHEMA_VERSION}, for PostgreSQL 13 or later.\n\
         -- This is one statement, which changes nothing if the schema is installed.\n\
         DO '\n{body} ';\n"
    ))
}
