//! The relay's calls to the functions of the schema. It needs no privilege for any table.

use std::time::{Duration, Instant};

use tokio_postgres::{error::SqlState, types::Type};

use crate::{
    connection::{Connection, UrlSource},
    error::{Error, describe},
    row::Row,
};

/// What `relay_start` reports: the last version of the schema with which older relays cannot work.
const VERSION_NEEDED: i32 = 1;

/// A put has at most 1,000 jobs, and one is the position.
pub(crate) const ROWS_MAX: usize = 999;
/// Keeps a put of several rows, with its framing, below nginx's default limit of 1 MiB.
const BYTES_MAX: i32 = 900 << 10;
const VACUUM_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Which queues to read.
pub(crate) enum Queues<'a> {
    /// Those whose names sort after `previous`, except the `skipped` ones.
    After {
        previous: &'a str,
        skipped: Vec<String>,
    },
    Only(&'a [String]),
}

/// The rows for one put, by queue and then by ID.
pub(crate) struct Batch {
    pub(crate) rows: Vec<Row>,
    /// Whether it has reached a limit, so that more rows may be waiting.
    pub(crate) is_full: bool,
    /// How long the read took.
    pub(crate) took: Duration,
}

/// Why the row with this ID is invalid.
pub(crate) struct Rejection {
    pub(crate) id: i64,
    pub(crate) error: String,
}

pub(crate) struct Outbox {
    pub(crate) connection: Connection,
    installation: String,
    /// Its name and the outbox's OID. A replica has the same, but most copies do not.
    pub(crate) database: String,
    may_vacuum: bool,
    /// A single statement cannot choose its isolation level.
    pub(crate) is_serializable: bool,
    /// The queues that had invalid rows at the time of connecting.
    pub(crate) with_invalid_rows: Vec<String>,
}

impl Outbox {
    /// Connects, and checks the schema's version.
    pub(crate) async fn open(url: &UrlSource) -> Result<Outbox, Error> {
        let connection = Connection::open(url).await?;
        let rows = connection.query("SELECT * FROM conclave.relay_start()", &[]);
        let row = rows.await.map_err(with_advice)?.pop();
        let row = row.ok_or_else(|| Error::Schema("the schema has no ID".to_owned()))?;
        let found: i32 = row.try_get("version")?;
        if found != VERSION_NEEDED {
            return Err(Error::Schema(format!(
                "the schema has version {found}, but this relay needs version {VERSION_NEEDED}"
            )));
        }
        Ok(Outbox {
            connection,
            installation: row.try_get("installation")?,
            database: row.try_get("database")?,
            is_serializable: row.try_get("is_serializable")?,
            with_invalid_rows: row.try_get("with_invalid_rows")?,
            may_vacuum: row.try_get("may_vacuum")?,
        })
    }

    /// Another connection, which expects the same ID.
    pub(crate) async fn open_again(&self, url: &UrlSource) -> Result<Outbox, Error> {
        Ok(Outbox {
            installation: self.installation.clone(),
            ..Outbox::open(url).await?
        })
    }

    /// The name of the lock and of the position's queue, which no other database shares.
    pub(crate) fn name(&self) -> String {
        format!("conclave-relay/{}", self.installation)
    }

    /// Reads the oldest rows that do not wait for a rejected one. Fails if the schema was installed
    /// anew, since its rows then belong to the holder of another lock.
    pub(crate) async fn read(&self, queues: Queues<'_>, rows_max: usize) -> Result<Batch, Error> {
        let (previous, chosen, skipped) = match queues {
            Queues::After { previous, skipped } => (previous, None, skipped),
            Queues::Only(chosen) => ("", Some(chosen), Vec::new()),
        };
        let statement = "SELECT * FROM conclave.relay_read($1, $2, $3, $4, $5, $6)";
        let values = [
            (&self.installation as _, Type::TEXT),
            (&previous as _, Type::TEXT),
            (&chosen as _, Type::TEXT_ARRAY),
            (&skipped as _, Type::TEXT_ARRAY),
            (&(rows_max as i32) as _, Type::INT4),
            (&BYTES_MAX as _, Type::INT4),
        ];
        let began = Instant::now();
        let found = self.connection.query(statement, &values).await?;
        let took = began.elapsed();
        let bytes = found.last().map_or(Ok(0), |it| it.try_get("bytes"))?;
        let is_full = found.len() == rows_max || bytes > BYTES_MAX;
        let mut rows = found.iter().map(decode).collect::<Result<Vec<_>, _>>()?;
        if bytes > BYTES_MAX && rows.len() > 1 {
            rows.pop();
        }
        Ok(Batch {
            rows,
            is_full,
            took,
        })
    }

    /// Durably deletes the rows that a position names.
    pub(crate) async fn delete(&self, position: &str) -> Result<(), Error> {
        let statement = "SELECT conclave.relay_delete($1::pg_catalog.json)";
        let values = [(&position as _, Type::TEXT)];
        self.connection.query(statement, &values).await.map(drop)
    }

    /// Stores the errors in their rows. For a minute, reads skip those and the later rows of their
    /// groups.
    pub(crate) async fn reject(&self, queue: &str, rows: &[Rejection]) -> Result<(), Error> {
        let statement = "SELECT conclave.relay_reject($1, id, error) \
            FROM ROWS FROM (pg_catalog.unnest($2), pg_catalog.unnest($3)) AS r (id, error)";
        for rows in rows.chunks(ROWS_MAX) {
            let ids = Vec::from_iter(rows.iter().map(|it| it.id));
            let errors = Vec::from_iter(rows.iter().map(|it| &it.error));
            let values = [
                (&queue as _, Type::TEXT),
                (&ids as _, Type::INT8_ARRAY),
                (&errors as _, Type::TEXT_ARRAY),
            ];
            self.connection.query(statement, &values).await?;
        }
        Ok(())
    }

    /// The queues that have waited longest, each with the age of its first row in seconds.
    pub(crate) async fn backlog(&self) -> Result<Vec<(String, f64)>, Error> {
        let statement = "SELECT * FROM conclave.relay_backlog()";
        let rows = self.connection.query(statement, &[]).await?;
        rows.iter()
            .map(|it| Ok((it.try_get(0)?, it.try_get(1)?)))
            .collect()
    }

    /// Removes deleted rows, which every read has to step over, if this user may.
    pub(crate) async fn vacuum(&self) -> Result<(), Error> {
        // Without the privilege, VACUUM would only put a warning into the server's log.
        if !self.may_vacuum {
            return Ok(());
        }
        let command = "VACUUM (SKIP_LOCKED, INDEX_CLEANUP ON) conclave.outbox";
        self.connection.execute(command, VACUUM_TIMEOUT).await
    }
}

fn decode(row: &tokio_postgres::Row) -> Result<Row, tokio_postgres::Error> {
    Ok(Row {
        queue: row.try_get(0)?,
        id: row.try_get(1)?,
        uuid: row.try_get(2)?,
        body: row.try_get::<_, String>(3)?.into(),
        options: row.try_get(4)?,
    })
}

fn with_advice(error: Error) -> Error {
    let Error::Postgres(cause) = &error else {
        return error;
    };
    let advice = match cause.code() {
        Some(&SqlState::INVALID_SCHEMA_NAME | &SqlState::UNDEFINED_FUNCTION) => {
            "run the output of `conclave postgres schema` in this database"
        }
        Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            "grant the relay's user USAGE on the schema, and EXECUTE on its functions"
        }
        Some(&SqlState::INVALID_COLUMN_REFERENCE) => "finish restoring the database",
        _ => return error,
    };
    Error::Schema(format!("PostgreSQL: {}; {advice}", describe(cause)))
}
