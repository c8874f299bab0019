//! What is left in a vault after an erasure in a bucket with versioning, and after a put that was never sent.

use std::io;
use std::pin::Pin;
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quipu_client::private::{Identity, PrivateNamespace, Vault};
use quipu_client::{Client, Journal, SignedWrite};
use quipu_ledger::operation::Namespace;
use quipu_testkit::{S3Server, SshAgent};

use crate::private::Consortium;
use crate::run::{assert_has, said};

#[test]
fn erase_and_sync_leave_no_version_in_a_bucket() {
    let Some(server) = S3Server::start() else { return };
    let mut test = Consortium::up();
    test.s3 = Some(server);
    let server = test.s3.as_ref().unwrap();
    assert_has(&test.put("price")["warnings"].to_string(), "there is no vault");
    server.set_versioning("Enabled");
    assert!(test.put("price")["warnings"].is_null());
    test.private("acme", "share price --with bank").expect(0);
    test.private("bank", "sync --vault @bank --from @shared").expect(0);
    // A plain deletion only hides a file.
    for name in test.files("bank").keys() {
        server.request("DELETE", &format!("/bank/{name}"), "");
    }
    let versions = || ["shared", "bank"].map(|vault| server.count_versions(vault));
    assert_eq!(versions(), [5, 4]);

    test.assert_fails("acme", "erase price --vault s3://typo/shared", 5, "vault_unavailable");
    for deleted in ["4", "0"] {
        assert_eq!(test.private("acme", "erase price").expect(0).json()["deleted"], deleted);
    }
    test.put("other");
    test.assert_fails("acme", "erase other --vault @typo", 5, "vault_unavailable");
    assert_eq!(test.private("acme", "erase other").expect(0).json()["deleted"], "2");
    let synced = test.private("bank", "sync --vault @bank --identity lost").expect(1);
    assert_eq!(synced.json()["deleted"], "2");
    assert!(!synced.out.contains("no vault") && !synced.err.contains("no vault"), "its files were only hidden");
    assert_eq!(versions(), [0, 0]);
}

#[test]
fn a_declined_put_leaves_no_file() {
    let Some(agent) = SshAgent::start() else { return };
    let test = Consortium::up();
    // The agent cannot ask for the confirmation, so it declines.
    agent.add_key_with(&test.path("ann.pub"), "ed25519", &["-c"]);
    test.ok("member add ann ann.pub --organisation acme --role writer");
    let line = "put price --value-file value --readers bank --key agent:ann.pub --connect-key acme.key";
    let declined = said(test.private_command("acme", line).env("SSH_AUTH_SOCK", agent.socket()));
    assert_ne!(declined.code, Some(0));
    assert_has(&declined.err, "there is no vault");
    assert!(test.path("shared").is_dir() && test.files("shared").is_empty());
}

/// A journal that runs a command between the signing and the sending of a transaction.
#[derive(Debug)]
struct Interruption(Mutex<Command>, Client);

impl Journal for Interruption {
    fn record(&self, _: SignedWrite) -> Pin<Box<dyn Future<Output = io::Result<()>> + Send + '_>> {
        said(&mut self.0.lock().unwrap()).expect(0);
        // The client must see that its connection is closed, or it could not know that nothing was sent.
        Box::pin(async {
            self.1.membership(Duration::from_secs(1)).await.unwrap_err();
            Ok(())
        })
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unsent_put_keeps_its_files_if_a_journal_has_its_transaction() {
    let test = Consortium::up();
    let ledger = crate::load::ledger(test.dir(), &test.path("acme.key"), Duration::from_secs(10));
    let journal = Interruption(Mutex::new(test.command(&["network", "down"])), ledger.client.clone());
    let writer = ledger.writer().with_journal(Arc::new(journal));
    let values = PrivateNamespace::open(writer, Namespace::new("deals").unwrap()).await.unwrap();
    let vault = Vault::open(test.path("shared").to_str().unwrap()).unwrap();
    let identity = Identity::load(&test.path("acme.identity")).unwrap();
    values.put(&vault, &identity, "price", b"212", &[]).await.unwrap_err();
    assert_eq!(test.files("shared").len(), 1);
}
