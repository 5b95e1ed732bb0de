//! `conclave auth apply` makes its changes one by one, and one of them may take away its own access.
//!
//! If the file revokes `root` from the caller `admin` and then deletes `leaver`, the command would
//! stop in between, and could not be repeated.
//!
//! So such a plan is refused before anything changes, however the caller has logged in.

use conclave_client::{Client, Error, SessionOptions};

use super::{ROOT, apply::refusal, change::Change, plan::Accounts};
use crate::common::{connect, global::Access, output};

/// Fails unless the caller can make all changes. May move a change of its own password to the end.
pub(super) async fn protect(
    changes: &mut [Change<'_>],
    current: &Accounts,
    client: &Client,
    access: &Access,
) -> Result<(), Error> {
    if let Some(caller) = user_with_password(access) {
        return refuse(changes.iter().find(|it| it.may_lock_out(caller)));
    }
    let mut admins = current
        .users
        .iter()
        .filter(|(_, user)| user.roles.contains(ROOT));
    if !admins.any(|(name, _)| changes.iter().any(|it| it.may_lock_out(name))) {
        return Ok(());
    }
    let caller = match ask_for_name(client).await {
        Ok(Some(name)) => name,
        Err(error) if error.is_retryable() => return Err(error),
        _ => {
            output::report_line("warning: cannot tell whether these changes lock this command out");
            return Ok(());
        }
    };
    // The last change leaves nothing undone.
    refuse(changes.iter().rev().skip(1).find(|it| it.demotes(&caller)))?;
    // A new password ends a token that came from the old one.
    changes.sort_by_key(|it| it.may_lock_out(&caller));
    Ok(())
}

/// A token takes precedence over `--user`.
fn user_with_password(access: &Access) -> Option<&str> {
    let has_token = access
        .auth_jwt_token
        .as_ref()
        .is_some_and(|it| !it.trim().is_empty())
        || access
            .auth_jwt_token_file
            .as_ref()
            .is_some_and(|it| !it.is_empty());
    Some(connect::login(access).filter(|_| !has_token)?.0)
}

/// Only the cluster knows whom a token or certificate stands for. It names a session's owner.
async fn ask_for_name(client: &Client) -> Result<Option<String>, Error> {
    let session = client.session(SessionOptions::default()).await?;
    let id = session.id();
    let listed = client.sessions().await;
    // Otherwise it expires.
    session.close().await.ok();
    let own = listed?.into_iter().find(|it| it.session_id == id);
    Ok(own.map(|it| it.user))
}

fn refuse(lockout: Option<&Change<'_>>) -> Result<(), Error> {
    match lockout {
        Some(change) => Err(refusal(format!(
            "`{}` would lock this command out; run it as root",
            change.text()
        ))),
        None => Ok(()),
    }
}
