//! Which of its key files a node uses. Startup and the running node both decide that here, so they cannot disagree.
//!
//! A node uses `node.key` for as long as the newest membership that it knows lists that key. Once it lists only the
//! next key, the node *adopts* that one: it renames `node.next.key` to `node.key`, which destroys the retired key.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quipu_crypto::key::{PublicKey, SecretKey};
use quipu_crypto::key_file::{self, KeyFileError};

use crate::config::node_dir::{InitError, adopt_next_key};

/// The public keys of a node's key files.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HeldKeys {
    pub(crate) current: PublicKey,
    pub(crate) next: Option<PublicKey>,
}

/// What a node must do about its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum KeyChoice {
    /// The node connects with its current key, and holds every key that it needs.
    Current,
    /// The node can connect with its current key, but a rotation also needs signatures by this key, which it lacks.
    NeedsNext(PublicKey),
    /// The current key is retired, and the next key takes its place.
    AdoptNext,
    /// The node holds none of its keys. This one is the newest.
    Missing(PublicKey),
    /// The membership does not have the node.
    NotListed,
}

/// Chooses among the `held` keys. `listed` has the node's keys in the newest committed membership that it knows, and in
/// an uncommitted one after that, oldest first. An uncommitted change may yet be truncated, so it retires no key.
pub(crate) fn choose(held: HeldKeys, listed: &[PublicKey]) -> KeyChoice {
    let Some(newest) = listed.last().copied() else {
        return KeyChoice::NotListed;
    };
    // Both files have the same key if the operator has copied it before the node adopted it.
    if listed.contains(&held.current) && held.next != Some(held.current) {
        let holds_newest = newest == held.current || Some(newest) == held.next;
        return if holds_newest { KeyChoice::Current } else { KeyChoice::NeedsNext(newest) };
    }
    if held.next.is_some_and(|next| listed.contains(&next)) { KeyChoice::AdoptNext } else { KeyChoice::Missing(newest) }
}

/// The file of the next key, and the version of it that the node has loaded. The key may be encrypted, so a running node
/// loads a new one by restarting. It does that at most once for each version, even if the file has the wrong key.
#[derive(Clone, Debug, Default)]
pub(crate) struct NextKeyFile {
    path: PathBuf,
    loaded: Option<FileVersion>,
    reader: Arc<KeyReader>,
}

/// Reads the file as a restart of the node would.
#[derive(Default)]
struct KeyReader {
    passphrase: Option<String>,
    /// The last version that was read, because decrypting is slow on purpose.
    last: Mutex<Option<(FileVersion, Option<PublicKey>)>>,
}

impl std::fmt::Debug for KeyReader {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("KeyReader")
    }
}

/// The inode, and the time of the last modification in seconds and nanoseconds.
type FileVersion = (u64, i64, i64);

impl NextKeyFile {
    /// Call this before the file is read, so that no later change is missed.
    pub(crate) fn loading(path: PathBuf) -> Self {
        Self { loaded: version(&path), ..Self::unloaded(path) }
    }

    /// For a node that has loaded no next key.
    pub(crate) fn unloaded(path: PathBuf) -> Self {
        Self { path, ..Self::default() }
    }

    /// Sets the passphrase with which the node was started.
    pub(crate) fn with_passphrase(self, passphrase: Option<&str>) -> Self {
        let reader = KeyReader { passphrase: passphrase.map(str::to_owned), last: Mutex::default() };
        Self { reader: Arc::new(reader), ..self }
    }

    /// The key that a restart would load from the file. This may block for a second.
    pub(crate) fn key(&self) -> Option<PublicKey> {
        let current = version(&self.path)?;
        let mut last = self.reader.last.lock();
        if let Some((_, contents)) = last.filter(|(read, _)| *read == current) {
            return contents;
        }
        let contents = match key_file::read(&self.path, self.reader.passphrase.as_deref()) {
            Ok(key) => Some(SecretKey::public(&key)),
            Err(KeyFileError::PassphraseNeeded { .. } | KeyFileError::WrongPassphrase { .. }) => None,
            // The operator may yet mend the file's mode, which changes no version.
            Err(_) => return None,
        };
        *last = Some((current, contents));
        contents
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    /// Whether the file exists, and holds the key that the node has loaded.
    fn is_loaded(&self) -> bool {
        self.loaded.is_some() && version(&self.path) == self.loaded
    }

    /// Makes the loaded key the current one. Does nothing if the file is gone or has another key by now.
    pub(crate) fn adopt(&self) -> Result<(), InitError> {
        self.path.parent().filter(|_| self.is_loaded()).map_or(Ok(()), adopt_next_key)
    }

    /// Whether the file was created or replaced after the node read its keys.
    pub(crate) fn is_new(&self) -> bool {
        version(&self.path).is_some_and(|version| Some(version) != self.loaded)
    }
}

fn version(path: &Path) -> Option<FileVersion> {
    let file = path.metadata().ok()?;
    Some((file.ino(), file.mtime(), file.mtime_nsec()))
}

#[cfg(test)]
mod tests {
    use quipu_crypto::key::SecretKey;

    use super::KeyChoice::*;
    use super::*;

    #[test]
    fn the_choice_of_key_follows_from_the_files_and_the_membership() {
        let [old, new, other] = [1, 2, 3].map(|seed| SecretKey::from_seed([seed; 32]).public());
        let table: [(&str, _, _, &[PublicKey], _); 13] = [
            ("no rotation", old, None, &[old], Current),
            ("prepared", old, Some(new), &[old], Current),
            ("under way", old, Some(new), &[old, new], Current),
            ("under way, not loaded", old, None, &[old, new], NeedsNext(new)),
            ("under way, an abandoned key loaded", old, Some(other), &[old, new], NeedsNext(new)),
            ("complete", old, Some(new), &[new], AdoptNext),
            ("complete, and the next one under way", old, Some(new), &[new, other], AdoptNext),
            ("complete, not loaded", old, None, &[new], Missing(new)),
            ("complete, and copied by hand", new, Some(new), &[new], AdoptNext),
            ("adopted", new, None, &[new], Current),
            ("adopted, but the commit was not stored", new, None, &[old, new], Current),
            ("adopted, and the next one prepared", new, Some(other), &[old, new], Current),
            ("not added yet", old, Some(new), &[], NotListed),
        ];
        for (case, current, next, listed, expected) in table {
            assert_eq!(choose(HeldKeys { current, next }, listed), expected, "{case}");
        }
    }

    #[test]
    fn only_another_file_than_the_loaded_one_is_new() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("next");
        let before = NextKeyFile::loading(path.clone());
        assert!(!before.is_new() && !before.is_loaded());
        std::fs::write(&path, "one").unwrap();
        let after = NextKeyFile::loading(path.clone());
        assert!(before.is_new() && !after.is_new() && after.is_loaded());
        std::fs::write(dir.path().join("other"), "two").unwrap();
        std::fs::rename(dir.path().join("other"), &path).unwrap();
        assert!(after.is_new() && !after.is_loaded());
    }
}
