//! Which cluster a database's jobs go to.
//!
//! Staging's relay is started with the URL of production's database. The relays' lock is in the cluster,
//! so it would not wait for production's relay, and each would take some of the jobs.
//!
//! So the database records the founding ID of the first cluster whose relay reaches it, and no relay of
//! another one starts until [`adopt`]. The record is two fences, of the ID and of its negative, which only
//! that ID passes both. Their names have the ID of the installation, so a copy of the database that gets
//! a new one belongs to nobody.

use conclave_client::Client;
use tokio_postgres::{error::SqlState, types::Type};

use crate::{connection::UrlSource, error::Error, outbox::Outbox};

/// The code with which a fence fails.
const STALE: &str = "CV001";
/// The parameters of [`fences`] as rows.
const PAIRS: &str = "ROWS FROM (pg_catalog.unnest($1), pg_catalog.unnest($2)) AS r (name, token)";

/// The founding ID of the client's cluster, or 0 before its upgrade has given it one. It is also 0 for
/// `conclave dev`, whose next run would be another cluster.
async fn founding_id(client: &Client) -> Result<u64, Error> {
    let statuses = client.status().await.into_iter().map(|it| it.status);
    // A member that has only just started has none yet.
    let best = statuses.max_by_key(|it| it.as_ref().ok().map(|it| it.applied_index));
    let lasting = best.transpose()?.filter(|it| !it.disposable);
    Ok(lasting.map_or(0, |it| it.founding_id))
}

/// The names and the tokens of the fences. Without an ID, they pass only while none is recorded, and leave
/// room for any.
fn fences(outbox: &Outbox, founding_id: u64) -> (Vec<String>, Vec<i64>) {
    let names = ["at-least", "at-most"].map(|it| format!("{}/{it}", outbox.name()));
    let tokens = match (founding_id >> 1).cast_signed() {
        0 => [0, i64::MIN],
        id => [id, -id],
    };
    (names.into(), tokens.into())
}

/// Fails if the database belongs to another cluster, and otherwise makes it the client's. Returns false
/// if this user cannot tell, as with most installations of schema 1.
pub(crate) async fn claim(client: &Client, outbox: &Outbox) -> Result<bool, Error> {
    let (names, tokens) = fences(outbox, founding_id(client).await?);
    let values = [
        (&names as _, Type::TEXT_ARRAY),
        (&tokens as _, Type::INT8_ARRAY),
    ];
    // Asking first keeps errors out of the database's log.
    let usable = "SELECT proname::text FROM pg_catalog.pg_proc \
        WHERE pronamespace = 'conclave'::pg_catalog.regnamespace AND proname IN ('relay_fence', 'fence') \
        AND pg_catalog.has_function_privilege(oid, 'EXECUTE') ORDER BY 1";
    let Some(row) = outbox.connection.query(usable, &[]).await?.pop() else {
        return Ok(false);
    };
    let function: &str = row.try_get(0)?;
    let statement = format!("SELECT conclave.{function}(name, token) FROM {PAIRS}");
    match outbox.connection.query(&statement, &values).await {
        Err(Error::Postgres(error)) if error.code().map(SqlState::code) == Some(STALE) => {
            Err(Error::OtherCluster)
        }
        claimed => claimed.map(|_| true),
    }
}

/// Makes the database's jobs go to the client's cluster. The relay of another one stops within a minute.
///
/// # Errors
/// If either is unavailable, or the database's user does not own the schema.
pub async fn adopt(client: &Client, url: &UrlSource) -> Result<(), Error> {
    let outbox = Outbox::open(url).await?;
    let (names, tokens) = fences(&outbox, founding_id(client).await?);
    let values = [
        (&names as _, Type::TEXT_ARRAY),
        (&tokens as _, Type::INT8_ARRAY),
    ];
    let statement = format!(
        "INSERT INTO conclave.fences SELECT * FROM {PAIRS} \
         ON CONFLICT (name) DO UPDATE SET token = excluded.token"
    );
    match outbox.connection.query(&statement, &values).await {
        Err(Error::Postgres(error)) if error.code() == Some(&SqlState::INSUFFICIENT_PRIVILEGE) => {
            let text =
                "only the owner of the schema may do that; use its URL instead of the relay's";
            Err(Error::Schema(text.to_owned()))
        }
        adopted => adopted.map(drop),
    }
}
