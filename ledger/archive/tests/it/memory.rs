//! Harness: a backend in memory, with faults.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, ErrorKind, Read};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard};

use quipu_archive::{Backend, MANIFEST_FILE, StoredObject};

use crate::harness::Chain;

#[derive(Clone, Default)]
pub struct Memory(Arc<Mutex<Contents>>);

#[derive(Clone, Default)]
pub struct Contents {
    pub files: BTreeMap<String, Vec<u8>>,
    /// The number of calls that still succeed, if that is limited.
    pub calls_left: Option<usize>,
    pub forbids_deletion: bool,
    /// Whether a segment that is written gets a changed byte in its first frame.
    pub corrupts: bool,
    /// Files that a listing omits.
    pub unlisted: Vec<String>,
    /// A file that a read does not find.
    pub unreadable: Option<String>,
    /// The number of reads before a single one that returns changed bytes.
    pub garbles_after: Option<usize>,
    pub manifest_writes: u64,
}

impl Contents {
    fn read(&mut self, name: &str) -> io::Result<Vec<u8>> {
        let bytes = self.files.get(name).filter(|_| self.unreadable.as_deref() != Some(name));
        let mut bytes = bytes.ok_or(ErrorKind::NotFound)?.clone();
        if self.garbles_after == Some(0) {
            bytes[40..].reverse();
        }
        self.garbles_after = self.garbles_after.and_then(|reads| reads.checked_sub(1));
        Ok(bytes)
    }
}

impl Memory {
    /// The archive of `chain`.
    pub fn of(chain: &Chain, length: u64) -> Self {
        let memory = Self::default();
        chain.store(&memory.backend(), length).unwrap();
        memory
    }

    pub fn backend(&self) -> Arc<dyn Backend> {
        Arc::new(self.clone())
    }

    pub fn lock(&self) -> MutexGuard<'_, Contents> {
        self.0.lock().unwrap()
    }

    pub fn get(&self, name: &str) -> Vec<u8> {
        self.lock().files[name].clone()
    }

    /// A copy in which the file `name` has other bytes, or is missing.
    pub fn with(&self, name: &str, bytes: Option<Vec<u8>>) -> Self {
        let mut contents = self.lock().clone();
        contents.files.remove(name);
        contents.files.extend(bytes.map(|bytes| (name.to_owned(), bytes)));
        Self(Arc::new(Mutex::new(contents)))
    }

    fn call(&self) -> io::Result<MutexGuard<'_, Contents>> {
        let mut contents = self.lock();
        if let Some(left) = &mut contents.calls_left {
            *left = left.checked_sub(1).ok_or(ErrorKind::TimedOut)?;
        }
        Ok(contents)
    }
}

impl Backend for Memory {
    fn list(&self, prefix: &str) -> io::Result<Vec<StoredObject>> {
        let object =
            |(name, bytes): (&String, &Vec<u8>)| StoredObject { name: name.clone(), bytes: bytes.len() as u64 };
        let contents = self.call()?;
        // No order is promised.
        Ok(contents
            .files
            .iter()
            .rev()
            .filter(|(name, _)| name.starts_with(prefix) && !contents.unlisted.contains(name))
            .map(object)
            .collect())
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Vec<u8>> {
        let bytes = self.call()?.read(name)?;
        let at = |offset: u64| bytes.len().min(offset as usize);
        Ok(bytes[at(range.start)..at(range.end)].to_vec())
    }

    fn read_tail(&self, name: &str, length: u64) -> io::Result<(Vec<u8>, u64)> {
        let bytes = self.call()?.read(name)?;
        Ok((bytes[bytes.len().saturating_sub(length as usize)..].to_vec(), bytes.len() as u64))
    }

    fn write(&self, name: &str, reader: &mut dyn Read) -> io::Result<()> {
        let mut contents = self.call()?;
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        if contents.corrupts && name.ends_with(".qseg") {
            bytes[40] ^= 1;
        }
        contents.manifest_writes += u64::from(name == MANIFEST_FILE);
        contents.files.insert(name.to_owned(), bytes);
        Ok(())
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let mut contents = self.call()?;
        if contents.forbids_deletion {
            return Err(io::Error::other("the file is write-once"));
        }
        contents.files.remove(name).map(drop).ok_or(ErrorKind::NotFound.into())
    }
}

impl fmt::Display for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}
