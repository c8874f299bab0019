//! Keeps files of administrators' requests, as they go from one to the next. `ledger/FORMAT.md` has the format.
//!
//! Invariant: the membership that a request is about stands in the file with the block that carries it, and the
//! request names that block by its hash: whoever signs offline sees what really changes. Leaves saying so in words to
//! the caller.

use std::fs::{self, File};
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use quipu_crypto::hash::Hash;
use quipu_crypto::id::Height;
use quipu_crypto::signature::Signature;
use quipu_genesis::file::{self, FileError};
use quipu_ledger::block::Block;
use quipu_ledger::codec::{self, DecodeError};
use quipu_ledger::limits::MAX_BLOCK_BYTES;
use quipu_ledger::membership::{Membership, SignedRequest};
use quipu_ledger::recovery::SignedRecovery;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Longest file: two memberships in hex, and what is said about them.
const MAX_FILE_BYTES: u64 = 8 * 1024 * 1024;

/// What administrators ask for, with their signatures.
pub trait Asked: Serialize + DeserializeOwned {
    /// First line of its files.
    const HEADER: &'static str;

    /// What is signed.
    fn hash(&self) -> Hash;

    /// The membership block that it is about.
    fn expected(&self) -> (Height, Hash);

    /// (organisation, its administrator's signature), sorted by name, unique.
    fn approvals(&self) -> &[(String, Signature)];

    /// The same, to be changed.
    fn approvals_mut(&mut self) -> &mut Vec<(String, Signature)>;
}

impl Asked for SignedRequest {
    const HEADER: &'static str = "quipu-request 1";

    fn hash(&self) -> Hash {
        self.request.hash()
    }

    fn expected(&self) -> (Height, Hash) {
        (self.request.expected_height, self.request.expected_hash)
    }

    fn approvals(&self) -> &[(String, Signature)] {
        &self.approvals
    }

    fn approvals_mut(&mut self) -> &mut Vec<(String, Signature)> {
        &mut self.approvals
    }
}

impl Asked for SignedRecovery {
    const HEADER: &'static str = "quipu-recovery 1";

    fn hash(&self) -> Hash {
        self.request.hash()
    }

    fn expected(&self) -> (Height, Hash) {
        (self.request.expected_height, self.request.expected_hash)
    }

    fn approvals(&self) -> &[(String, Signature)] {
        &self.approvals
    }

    fn approvals_mut(&mut self) -> &mut Vec<(String, Signature)> {
        &mut self.approvals
    }
}

/// Why a file was not read or written.
#[derive(Debug, thiserror::Error)]
pub enum RequestFileError {
    /// The system refuses.
    #[error("{}: cannot {action} it: {source}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// What was tried.
        action: &'static str,
        /// Why.
        source: io::Error,
    },
    /// It is something else.
    #[error("{}: {what}", path.display())]
    NoRequest {
        /// Which.
        path: PathBuf,
        /// What is wrong with it.
        what: String,
    },
}

/// A request, and the membership block in force that it is about.
#[derive(Clone, Debug)]
pub struct RequestFile<T> {
    /// Invariant: `signed` names it, and it carries `membership`.
    before: Block,
    membership: Membership,
    /// The request.
    pub signed: T,
}

impl<T: Asked> RequestFile<T> {
    /// A request with the membership block that it is about; none where that is another one.
    #[must_use]
    pub fn new(before: Block, signed: T) -> Option<Self> {
        let membership = before.membership()?.clone();
        let named = signed.expected() == (before.header().height, before.hash());
        named.then_some(Self {
            before,
            membership,
            signed,
        })
    }

    /// Whether the file at `path` says that it holds such a request.
    #[must_use]
    pub fn is_at(path: &Path) -> bool {
        let mut begins = vec![0; T::HEADER.len()];
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut begins));
        read.is_ok() && begins == T::HEADER.as_bytes()
    }

    /// Reads and checks a file.
    ///
    /// # Errors
    /// Where it holds no such request.
    pub fn read(path: &Path) -> Result<Self, RequestFileError> {
        let wrong = |what: String| RequestFileError::NoRequest {
            path: path.to_owned(),
            what,
        };
        let failed = failed(path, "read");
        if fs::metadata(path).map_err(&failed)?.len() > MAX_FILE_BYTES {
            return Err(wrong("it is too long for a request".to_owned()));
        }
        let text = fs::read_to_string(path).map_err(&failed)?;
        Self::parse(&text).map_err(wrong)
    }

    /// The request that `text` holds, or what is wrong with it.
    fn parse(text: &str) -> Result<Self, String> {
        let mut lines = text
            .lines()
            .filter(|line| !line.starts_with('#') && !line.trim().is_empty());
        if lines.next() != Some(T::HEADER) {
            return Err(format!("it does not begin with '{}'", T::HEADER));
        }
        let mut field = |name: &str| {
            let line = lines.next().and_then(|line| line.strip_prefix(name)?.strip_prefix(' '));
            let bytes = line.and_then(|line| hex::decode(line).ok());
            bytes.ok_or_else(|| format!("the line '{name}' is missing or no hex"))
        };
        let (block, request) = (field("block")?, field("request")?);
        if lines.next().is_some() {
            return Err("there is more in it than a request".to_owned());
        }
        let before = Block::decode(&block).map_err(|error| format!("the block: {error}"))?;
        let undecoded = |error: DecodeError| format!("the request: {error}");
        let signed: T = codec::decode(&request, MAX_BLOCK_BYTES).map_err(undecoded)?;
        Self::new(before, signed)
            .ok_or_else(|| "the request is about another membership than the one beside it".to_owned())
    }

    /// The membership block that the request is about.
    #[must_use]
    pub const fn before(&self) -> &Block {
        &self.before
    }

    /// What that carries.
    #[must_use]
    pub const fn membership(&self) -> &Membership {
        &self.membership
    }

    /// Writes a new file that begins with `words`.
    ///
    /// # Errors
    /// Where there is one already, or the system refuses.
    pub fn create(&self, path: &Path, words: &[String]) -> Result<(), RequestFileError> {
        file::create(path, &self.text(words)).map_err(|error| not_written(path, "write", error))
    }

    /// Writes the file in the place of the one that is there.
    ///
    /// # Errors
    /// Where the system refuses.
    pub fn replace(&self, path: &Path, words: &[String]) -> Result<(), RequestFileError> {
        file::replace(path, &self.text(words)).map_err(|error| not_written(path, "replace", error))
    }

    fn text(&self, words: &[String]) -> String {
        let words: String = words.iter().map(|line| format!("# {line}\n")).collect();
        format!(
            "{}\n{words}block {}\nrequest {}\n",
            T::HEADER,
            hex::encode(self.before.encode()),
            hex::encode(codec::encode(&self.signed))
        )
    }
}

fn not_written(path: &Path, action: &'static str, error: FileError) -> RequestFileError {
    failed(path, action)(match error {
        FileError::Io { source, .. } => source,
        FileError::Exists { .. } => io::Error::new(io::ErrorKind::AlreadyExists, "the file already exists"),
        other => io::Error::other(other),
    })
}

fn failed(path: &Path, action: &'static str) -> impl Fn(io::Error) -> RequestFileError {
    move |source| RequestFileError::File {
        path: path.to_owned(),
        action,
        source,
    }
}

#[cfg(test)]
mod tests {
    use quipu_crypto::id::{BlockId, Incarnation, Slot, TimeMs};
    use quipu_crypto::key::SecretKey;
    use quipu_genesis::{NodeFile, ceremony, development};
    use quipu_ledger::recovery::RecoveryRequest;

    use super::*;

    fn recovery() -> RequestFile<SignedRecovery> {
        let key = SecretKey::from_seed([1; 32]);
        let node = NodeFile {
            name: "node1".to_owned(),
            key: key.public(),
            incarnation: Incarnation([1; 16]),
            address: "127.0.0.1:7001".to_owned(),
        };
        let administrator = SecretKey::from_seed([2; 32]);
        let client = SecretKey::from_seed([3; 32]).public();
        let document = development::genesis("test", TimeMs(1), &[node], &administrator, client).unwrap();
        let block = ceremony::require_complete(&document).unwrap().block();
        let request = RecoveryRequest {
            network: block.header().network,
            expires_at: TimeMs(5),
            tip: BlockId::default(),
            certified: Height::ZERO,
            expected_height: Height::ZERO,
            expected_hash: block.hash(),
            survivor: Slot(1),
            learners: Vec::new(),
        };
        let approvals = vec![("one".to_owned(), key.sign(&request.hash()))];
        RequestFile::new(block, SignedRecovery { request, approvals }).unwrap()
    }

    #[test]
    fn a_request_comes_back_as_it_was_written_and_no_other_text_is_one() {
        let (dir, file) = (tempfile::tempdir().unwrap(), recovery());
        let path = dir.path().join("request");
        file.create(&path, &["It does much".to_owned()]).unwrap();
        let read = RequestFile::<SignedRecovery>::read(&path).unwrap();
        assert_eq!((&read.signed, read.before()), (&file.signed, file.before()));
        assert!(RequestFile::<SignedRecovery>::is_at(&path) && !RequestFile::<SignedRequest>::is_at(&path));
        assert!(RequestFile::<SignedRequest>::read(&path).is_err());
        assert!(file.create(&path, &[]).is_err(), "nothing is written over");
        file.replace(&path, &[]).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), file.text(&[]));

        let text = file.text(&[]);
        let parse = |text: &str| RequestFile::<SignedRecovery>::parse(text).is_ok();
        assert!(parse(&text));
        // Wherever it is cut, but for its last line feed, and whatever byte of it is another.
        assert!((0..text.len() - 1).all(|end| !parse(&text[..end])));
        let changed = |at: usize| {
            let mut bytes = text.clone().into_bytes();
            bytes[at] = if bytes[at] == b'7' { b'8' } else { b'7' };
            String::from_utf8(bytes).unwrap()
        };
        let block_ends = text.find("\nrequest").unwrap();
        assert!(
            (0..block_ends).all(|at| !parse(&changed(at))),
            "a changed block is another one"
        );
        assert!(!parse(&format!("{text}request 00\n")));
    }

    #[test]
    fn a_request_about_another_membership_than_the_one_beside_it_is_none() {
        let RequestFile { before, mut signed, .. } = recovery();
        signed.request.expected_hash = Hash::ZERO;
        assert!(RequestFile::new(before, signed).is_none());
    }
}
