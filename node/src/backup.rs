//! Online backups on request, and restoring a backup as a new node.
//!
//! Only the administrator of the organisation that runs the node may request a backup, according to the membership at
//! the node's executed height. One backup runs at a time, and repeating the latest request's id reports on that backup
//! instead of starting another. The caller cannot choose the path. The backup format is defined in the ledger crate.

mod create;
mod restore;
mod tail;

use std::path::Path;
use std::sync::Arc;
use std::thread;

use quipu_client::protocol::{ResponseBody, Unavailable};
use quipu_crypto::id::{Height, Slot};
use quipu_crypto::key::PublicKey;
use quipu_ledger::membership::Organisation;
use quipu_ledger::store::{Store, StoreError};
use tokio::sync::watch;

use self::create::BackupDir;
pub use self::restore::{RestoreError, RestoredNode, restore, restore_with};
use crate::clock;
#[doc(hidden)]
pub use crate::compat::in_backup::*;
use crate::config::{ConfigFile, NodeSettings};
use crate::limits::LONG_POLL_TIMEOUT;
use crate::telemetry::status::SharedStatus;
use crate::threads::priority::lower_thread_priority;

const TASK: &str = "backup";

/// Creates backups of a running node. Cheap to clone.
#[derive(Clone)]
pub struct BackupService(Arc<BackupServiceInner>);

struct BackupServiceInner {
    store: Store,
    status: Arc<SharedStatus>,
    backup_dir: BackupDir,
    last_job: watch::Sender<Option<BackupJob>>,
}

/// The most recently started backup.
#[derive(Clone)]
struct BackupJob {
    id: [u8; 16],
    state: BackupState,
}

impl BackupJob {
    const fn is_running(&self) -> bool {
        matches!(self.state, BackupState::Running { .. })
    }
}

impl BackupService {
    /// Creates the service for the node directory `dir`. Backups go to the configured `backup.dir`.
    #[must_use]
    pub fn new(dir: &Path, config: &ConfigFile, store: Store, status: Arc<SharedStatus>) -> Self {
        let backup_dir = BackupDir {
            dir: dir.join(&config.backup.dir),
            node_dir: dir.to_owned(),
            initial_settings: NodeSettings::read(dir).ok(),
            min_free: config.min_free(),
            write_buffer_bytes: u64::try_from(config.store().write_buffers).unwrap_or(u64::MAX),
        };
        let (last, _) = watch::channel(None);
        Self(Arc::new(BackupServiceInner { store, status, backup_dir, last_job: last }))
    }

    /// Starts the backup `id` if it is new, and responds with its state when it finishes or after a timeout. The client
    /// polls by repeating the request with the same id.
    pub async fn answer(&self, caller: PublicKey, id: [u8; 16]) -> ResponseBody {
        if let Err(error) = tokio::task::block_in_place(|| self.0.authorise(caller)) {
            return ResponseBody::Unavailable(error);
        }
        let mut last = self.0.last_job.subscribe();
        if self.try_claim(id) {
            self.spawn(id);
        }
        let is_finished = |job: &Option<BackupJob>| !job.as_ref().is_some_and(|job| job.id == id && job.is_running());
        let _ = tokio::time::timeout(LONG_POLL_TIMEOUT, last.wait_for(is_finished)).await;
        let state = match &*last.borrow() {
            Some(job) if job.id == id => job.state.clone(),
            _ => BackupState::Failed(
                "another backup is in progress on this node; try again when it has finished".to_owned(),
            ),
        };
        ResponseBody::Backup(state)
    }

    /// Records `id` as the running backup and returns true, unless it is the latest id or a backup is running.
    fn try_claim(&self, id: [u8; 16]) -> bool {
        self.0.last_job.send_if_modified(|last| {
            let is_new = !last.as_ref().is_some_and(|job| job.id == id || job.is_running());
            if is_new {
                let state = BackupState::Running { done: 0, total: 0 };
                *last = Some(BackupJob { id, state });
            }
            is_new
        })
    }

    /// Runs the backup on a thread of its own, because it reads the whole store.
    fn spawn(&self, id: [u8; 16]) {
        let inner = Arc::clone(&self.0);
        let work = move || {
            let mut state = BackupState::Failed("the backup thread panicked; see the node's log".to_owned());
            let _the_caller_tries_again = inner.store.tasks().attempt(TASK, || {
                state = inner.create_backup(id);
                match &state {
                    BackupState::Failed(error) => Err(error.clone()),
                    _ => Ok(()),
                }
            });
            inner.publish_state(id, state);
        };
        if let Err(error) = thread::Builder::new().name(TASK.to_owned()).spawn(work) {
            let error = format!("cannot start the backup thread: {error}");
            self.0.store.tasks().failed(TASK, &error);
            self.0.publish_state(id, BackupState::Failed(error));
        }
    }
}

impl BackupServiceInner {
    fn publish_state(&self, id: [u8; 16], state: BackupState) {
        self.last_job.send_replace(Some(BackupJob { id, state }));
    }

    fn create_backup(&self, id: [u8; 16]) -> BackupState {
        let node = self.status.get().name;
        let progress = &mut |done, total| {
            // The checkpoint has been made by now, so the rest only reads and copies files.
            lower_thread_priority();
            self.publish_state(id, BackupState::Running { done, total });
        };
        match self.backup_dir.create_backup(&self.store, &node, clock::wall(), progress) {
            Ok((dir, manifest)) => {
                let standing = manifest.standing;
                tracing::info!(dir = %dir.display(), tip = %standing.tip, "backup created");
                BackupState::Made {
                    dir: dir.display().to_string(),
                    tip: standing.tip,
                    executed: standing.executed,
                    certified: standing.certified,
                    files: u64::try_from(manifest.files.len()).unwrap_or(u64::MAX),
                    bytes: manifest.length(),
                }
            }
            Err(error) => BackupState::Failed(error.to_string()),
        }
    }

    /// Checks that `caller` is the administrator of the organisation that runs this node.
    fn authorise(&self, caller: PublicKey) -> Result<(), Unavailable> {
        let node = self.status.get();
        let operator =
            operating_organisation(&self.store, node.slot).map_err(|error| Unavailable::Store(error.to_string()))?;
        match operator {
            Some(operator) if operator.key == caller => Ok(()),
            operator => Err(Unavailable::NotAdministrator {
                node: node.name,
                organisation: operator.map_or_else(|| "(none)".to_owned(), |operator| operator.name),
            }),
        }
    }
}

/// The organisation that runs the node in `slot`, according to the membership at the last executed block.
fn operating_organisation(store: &Store, slot: Slot) -> Result<Option<Organisation>, StoreError> {
    let executed = store.header(store.view()?.height())?;
    let membership_height = executed.map_or(Height::ZERO, |header| header.membership);
    let Some(block) = store.block(membership_height)? else {
        return Ok(None);
    };
    let Some(membership) = block.membership() else {
        return Ok(None);
    };
    let mut organisations = membership.organisations.iter();
    let operator = membership.node(slot).map(|node| &node.organisation);
    Ok(operator.and_then(|name| organisations.find(|other| other.name == *name)).cloned())
}
