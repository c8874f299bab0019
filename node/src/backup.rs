//! Keeps the making of backups on request, and the making of a new node from one.
//!
//! Invariants: only the administrator of the organisation that runs the node may ask, by the membership that the node
//! has executed; one backup is made at a time, and one for each id, however often it is asked for; the caller chooses
//! no path. Leaves what a backup is to `quipu_ledger::backup`.

mod create;
mod restore;

use std::path::Path;
use std::sync::Arc;
use std::thread;

use quipu_client::protocol::{Answer, BackupState, Unavailable};
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::PublicKey;
use quipu_ledger::block::Items;
use quipu_ledger::membership::Organisation;
use quipu_ledger::store::{Store, StoreError};
use tokio::sync::watch;

use self::create::Folder;
pub use self::restore::{RestoreError, Restored, restore};
use crate::clock;
use crate::config::ConfigFile;
use crate::limits::AWAIT_WAIT;
use crate::telemetry::status::SharedStatus;

/// Makes backups of a running node. Cheap to clone.
#[derive(Clone)]
pub struct Backups(Arc<Inner>);

struct Inner {
    store: Store,
    status: Arc<SharedStatus>,
    folder: Folder,
    last: watch::Sender<Option<Job>>,
}

/// The backup that was asked for last.
#[derive(Clone)]
struct Job {
    id: [u8; 16],
    state: BackupState,
}

impl Job {
    const fn runs(&self) -> bool {
        matches!(self.state, BackupState::Running { .. })
    }
}

impl Backups {
    /// For the node in `dir`, whose store is `store`.
    #[must_use]
    pub fn new(dir: &Path, config: &ConfigFile, store: Store, status: Arc<SharedStatus>) -> Self {
        let folder = Folder {
            dir: dir.join(&config.backup.dir),
            floor: config.min_free(),
            in_memory: u64::try_from(config.store().write_buffers).unwrap_or(u64::MAX),
        };
        let (last, _) = watch::channel(None);
        Self(Arc::new(Inner {
            store,
            status,
            folder,
            last,
        }))
    }

    /// Begins the backup `id` where it is a new one, and answers when it has ended, or after a while as it is.
    pub async fn answer(&self, caller: PublicKey, id: [u8; 16]) -> Answer {
        if let Err(refusal) = tokio::task::block_in_place(|| self.0.check(caller)) {
            return Answer::Unavailable(refusal);
        }
        let mut last = self.0.last.subscribe();
        if self.begins(id) {
            self.spawn(id);
        }
        let is_over = |job: &Option<Job>| !job.as_ref().is_some_and(|job| job.id == id && job.runs());
        let _ = tokio::time::timeout(AWAIT_WAIT, last.wait_for(is_over)).await;
        let state = match &*last.borrow() {
            Some(job) if job.id == id => job.state.clone(),
            _ => BackupState::Failed("another backup is being made at this node; ask again when it is done".to_owned()),
        };
        Answer::Backup(state)
    }

    /// Whether `id` is new and nothing else runs; then it is the one that does.
    fn begins(&self, id: [u8; 16]) -> bool {
        self.0.last.send_if_modified(|last| {
            let begins = !last.as_ref().is_some_and(|job| job.id == id || job.runs());
            if begins {
                let state = BackupState::Running { done: 0, total: 0 };
                *last = Some(Job { id, state });
            }
            begins
        })
    }

    /// Makes it on a thread of its own: that reads all of the store again.
    fn spawn(&self, id: [u8; 16]) {
        let inner = Arc::clone(&self.0);
        let work = move || {
            crate::priority::be_least_urgent();
            let state = inner.make(id);
            inner.tell(id, state);
        };
        if let Err(error) = thread::Builder::new().name("backup".to_owned()).spawn(work) {
            let state = BackupState::Failed(format!("no thread could be started for it: {error}"));
            self.0.tell(id, state);
        }
    }
}

impl Inner {
    fn tell(&self, id: [u8; 16], state: BackupState) {
        self.last.send_replace(Some(Job { id, state }));
    }

    fn make(&self, id: [u8; 16]) -> BackupState {
        let node = self.status.get().name;
        let progress = &mut |done, total| self.tell(id, BackupState::Running { done, total });
        match self.folder.make(&self.store, &node, clock::wall(), progress) {
            Ok((dir, manifest)) => {
                let standing = manifest.standing;
                tracing::info!(dir = %dir.display(), tip = %standing.tip, "a backup was made");
                BackupState::Made {
                    dir: dir.display().to_string(),
                    tip: standing.tip,
                    executed: standing.executed,
                    certified: standing.certified,
                    files: u64::try_from(manifest.files.len()).unwrap_or(u64::MAX),
                    bytes: manifest.length(),
                }
            }
            Err(error) => {
                tracing::error!(%error, "no backup could be made");
                BackupState::Failed(error.to_string())
            }
        }
    }

    /// Whether the caller may ask.
    fn check(&self, caller: PublicKey) -> Result<(), Unavailable> {
        let node = self.status.get();
        let operator = operator(&self.store, node.slot).map_err(|error| Unavailable::Store(error.to_string()))?;
        match operator {
            Some(operator) if operator.key == caller => Ok(()),
            operator => Err(Unavailable::NotAdministrator {
                node: node.name,
                organisation: operator.map_or_else(|| "(none)".to_owned(), |operator| operator.name),
            }),
        }
    }
}

/// Who runs the node with this slot, by the membership that was in force at the last executed block.
fn operator(store: &Store, slot: Slot) -> Result<Option<Organisation>, StoreError> {
    let executed = store.header(store.view()?.height())?;
    let in_force = executed.map_or(Height::ZERO, |header| header.membership);
    let Some(block) = store.block(in_force)? else {
        return Ok(None);
    };
    let Items::Membership(record) = &block.body().items else {
        return Ok(None);
    };
    let membership = record.membership();
    let mut organisations = membership.organisations.iter();
    let operator = membership.node(slot).map(|node| &node.organisation);
    Ok(operator
        .and_then(|name| organisations.find(|other| other.name == *name))
        .cloned())
}
