//! Waits for the state of the election `db` and of the slots `shards`.

use std::panic::Location;

use conclave_client::{Client, SlotMember};
use conclave_testkit::eventually;

/// Waits until the candidates of `db` have these values, in this order.
pub async fn line_is(client: &Client, values: &[&str]) {
    eventually(&values.join(", "), || async {
        let election = client.election_info("db").await.ok()??;
        let listed = election.candidates.into_iter();
        let listed = Vec::from_iter(listed.map(|it| it.value.unwrap_or_default()));
        (listed == values).then_some(())
    })
    .await;
}

/// Waits until `shards` has this many members.
pub async fn members(client: &Client, count: usize) {
    eventually(&format!("{count} members"), || async {
        let info = client.slots_info("shards").await.ok()?.unwrap_or_default();
        (info.members.len() == count).then_some(())
    })
    .await;
}

/// Waits until `shards` has a member with this value that meets the condition.
#[track_caller]
pub fn member(
    client: &Client,
    value: &str,
    condition: impl Fn(&SlotMember) -> bool,
) -> impl Future<Output = SlotMember> {
    let what = format!("the member {value} at {}", Location::caller());
    async move {
        eventually(&what, || async {
            let mut members = client.slots_info("shards").await.ok()??.members.into_iter();
            members.find(|it| it.value == value && condition(it))
        })
        .await
    }
}
