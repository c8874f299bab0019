//! The check of `doctor` that the node's user can use the files in the node's directory.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use quipu_node::config::node_dir::INCARNATION_FILE;
use quipu_node::config::{CONFIG_FILE, DATA_DIR, GENESIS_FILE, KEY_FILE, NEXT_KEY_FILE};
use quipu_node::start::{LOCK_FILE, PreparedNode};
use quipu_node::storage::watermark::WATERMARK_FILE;

use super::Diagnosis;

const CHECK: &str = "owners";
/// Permission bits, as they are for other users.
const READ: u32 = 0o4;
const WRITE: u32 = 0o2;

/// A file or directory, and the access that the node needs to it.
struct Needed {
    path: PathBuf,
    file: Metadata,
    access: u32,
}

impl Needed {
    /// The user's groups are unknown. The user is assumed to be in any group but root's, and in `own_group`.
    fn is_open_to(&self, user: u32, own_group: u32) -> bool {
        let mode = self.file.mode();
        let group = self.file.gid();
        let is_member = group != 0 || group == own_group;
        let granted = if is_member { mode | (mode >> 3) } else { mode };
        self.file.uid() == user || granted & self.access == self.access
    }
}

pub(super) fn run_check(dir: &Path, node: Option<&PreparedNode>, running: bool) -> Diagnosis {
    let data = dir.join(DATA_DIR);
    // A volume may belong to another user than the node's, so the files of the store are considered too.
    let marks = [dir.to_owned(), data.join(INCARNATION_FILE), data.join("CURRENT")];
    let owners = marks.map(|path| fs::metadata(path).map(|file| (file.uid(), file.gid())).unwrap_or_default());
    let files = needed_files(dir, node);
    let closed_to = |(user, group): (u32, u32)| {
        let closed = files.iter().filter(|needed| !needed.is_open_to(user, group));
        (user, closed.collect::<Vec<_>>())
    };
    let candidates = owners.into_iter().filter(|(user, _)| *user != 0).map(closed_to);
    let Some((user, closed)) = candidates.min_by_key(|(_, closed)| !closed.is_empty()) else {
        return Diagnosis::passed(CHECK, "the directory and the store belong to root");
    };
    let Some(example) = closed.first() else {
        return Diagnosis::passed(CHECK, format!("user {user} can use the node's files"));
    };
    let detail = format!(
        "user {user} lacks access to {} of the node's files, such as {}, which belongs to user {}",
        closed.len(),
        example.path.display(),
        example.file.uid()
    );
    // The slashes make `chown` follow a symbolic link.
    let backups = node.map(|node| dir.join(&node.config.backup.dir));
    let trees = [dir.to_owned(), data].into_iter().chain(backups.filter(|backups| backups.exists()));
    let trees: Vec<String> = trees.map(|tree| tree.join("").display().to_string()).collect();
    let advice = format!("run the node only as user {user}, after: chown -R {user} {}", trees.join(" "));
    if running && matches!(owners, [_, (0, _), (0, _)]) {
        // Root has run this node from its first start, and can go on.
        return Diagnosis::warning(CHECK, detail, advice);
    }
    Diagnosis::failed(CHECK, detail, advice)
}

/// A backup hard-links the store's files, for which Linux demands write access to them.
fn needed_files(dir: &Path, node: Option<&PreparedNode>) -> Vec<Needed> {
    let entries = fs::read_dir(dir.join(DATA_DIR)).into_iter().flatten().flatten();
    let store = entries.map(|entry| entry.path()).filter(|path| !path.ends_with("lost+found"));
    let written = [DATA_DIR, LOCK_FILE, WATERMARK_FILE]
        .map(|name| dir.join(name))
        .into_iter()
        .chain([dir.to_owned()])
        .chain(node.map(|node| dir.join(&node.config.backup.dir)))
        .chain(store);
    let read = [CONFIG_FILE, GENESIS_FILE, KEY_FILE, NEXT_KEY_FILE].map(|name| (dir.join(name), READ));
    written
        .map(|path| (path, READ | WRITE))
        .chain(read)
        .filter_map(|(path, access)| {
            let file = fs::metadata(&path).ok()?;
            Some(Needed { path, file, access })
        })
        .collect()
}
