//! The recipe for disasters. Machines get new addresses by getting other ports.

use std::fs;

use conclave_client::Get;
use conclave_testkit::free_ports;

use super::{Machines, NAMES};

impl Machines {
    /// Cuts the power of all machines, and gives them new addresses.
    fn move_all(&mut self) {
        self.servers.clear();
        self.clients = free_ports(NAMES.len());
        self.peers = free_ports(NAMES.len());
    }

    /// Puts a new machine with the package in place of each of these.
    fn replace(&self, names: &[&str]) {
        for name in names {
            fs::remove_dir_all(self.directory.path().join(name)).unwrap();
            fs::remove_file(self.directory.path().join(format!("{name}.settings"))).unwrap();
        }
    }

    /// Follows the recipe, with these parts between its second and its fourth step.
    async fn recover(&mut self, sources: &[&str]) {
        self.follow("1. Stop all servers").await;
        self.follow("2. Give all machines the list").await;
        for source in sources {
            self.follow(source).await;
        }
        self.follow("4. Move the others' data away").await;
        self.follow("5. Start the servers").await;
    }
}

#[tokio::test]
async fn machines_that_move_twice_form_their_cluster_again() {
    let Some(mut machines) = Machines::three().await else {
        return;
    };
    for _ in 0..2 {
        machines.move_all();
        machines.run("all$ systemctl start conclave").await;
        machines
            .recover(&["Choose a disk", "From a surviving disk"])
            .await;
        machines.have(&["a", "b", "c"]).await;
    }
}

#[tokio::test]
async fn one_disk_brings_the_cluster_to_another_site() {
    let Some(mut machines) = Machines::three().await else {
        return;
    };
    machines.move_all();
    machines.replace(&["b", "c"]);
    machines.recover(&["From a surviving disk"]).await;
    machines.have(&["a", "b", "c"]).await;
}

#[tokio::test]
async fn a_snapshot_with_users_is_restored_on_new_machines() {
    let Some(mut machines) = Machines::three().await else {
        return;
    };
    machines
        .run("$ CONCLAVE_USER=root CONCLAVE_PASSWORD=secret conclave auth enable --create-root")
        .await;
    machines.user = "root:secret";
    machines.follow("Back up").await;
    machines.move_all();
    machines.replace(&["a", "b", "c"]);
    // The servers must get their login from the recipe.
    machines.user = "";
    machines
        .recover(&["With authentication", "From a snapshot"])
        .await;
    assert!(
        machines
            .client_as("")
            .kv()
            .get(Get::new("k"))
            .await
            .is_err()
    );
    machines.user = "root:secret";
    machines.have(&["a", "b", "c"]).await;
}
