//! What the routes for links, intents and shards have in common: decoded records of the system namespace.

use quipu_client::protocol::{Consistency, MAX_RESPONSE_BYTES};
use quipu_ledger::codec::DecodeError;
use quipu_ledger::operation::Version;
use quipu_ledger::state::StateEntry;

use super::params::Params;
use super::policies::Records;
use crate::server::problem::{INTERNAL, Problem};

/// A page ends once its stored values have this many bytes.
pub(super) const MAX_PAGE_BYTES: usize = MAX_RESPONSE_BYTES / 2;

/// Decodes the value of one kind of record.
type Decoder<T> = fn(&[u8]) -> Result<T, DecodeError>;

/// The parameters `after`, `limit` and `consistency` of a list of records.
pub(super) struct RecordQuery {
    /// The key of the last record of the previous page, without its prefix.
    after: Vec<u8>,
    limit: usize,
    pub(super) consistency: Consistency,
}

/// A decoded record in a list.
pub(super) struct Listed<T> {
    /// Its key, without the prefix.
    pub(super) name: String,
    pub(super) value: T,
    pub(super) version: Version,
}

impl RecordQuery {
    /// Takes the parameters, and fails if the request has others.
    pub(super) fn from_params(params: &mut Params) -> Result<Self, Problem> {
        let after = params.take_bytes("after")?.unwrap_or_default();
        if !after.iter().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f' | b'/')) {
            return Err(Problem::invalid("'after' must be the `next` of the previous page"));
        }
        let query = Self {
            after,
            limit: usize::try_from(params.take_limit()?).unwrap_or(1),
            consistency: params.take_consistency()?,
        };
        params.reject_unknown()?;
        Ok(query)
    }
}

impl Records<'_> {
    /// The current record with this key in the system namespace, and the transaction that wrote it.
    pub(super) fn system_record<T>(&self, key: &[u8], decode: Decoder<T>) -> Result<Option<(T, Version)>, Problem> {
        let entry = self.read(|_| self.link_records().get(key))?;
        let record = entry.map(|entry| Ok((decoded(&entry, decode)?, entry.version)));
        record.transpose()
    }

    pub(super) fn system_value<T>(&self, key: &[u8], decode: Decoder<T>) -> Result<Option<T>, Problem> {
        Ok(self.system_record(key, decode)?.map(|(value, _)| value))
    }

    /// A page of the current records whose keys begin with `prefix`, and the cursor of the next page.
    pub(super) fn list_system<T>(
        &self,
        prefix: &str,
        query: &RecordQuery,
        decode: Decoder<T>,
    ) -> Result<(Vec<Listed<T>>, Option<String>), Problem> {
        let after = [prefix.as_bytes(), &query.after].concat();
        let page = self.read(|_| self.link_records().scan(prefix, Some(&after), query.limit, MAX_PAGE_BYTES))?;
        let name = |key: &[u8]| String::from_utf8_lossy(key.get(prefix.len()..).unwrap_or_default()).into_owned();
        let listed = |entry: &StateEntry| {
            Ok(Listed { name: name(&entry.key), value: decoded(entry, decode)?, version: entry.version })
        };
        let records = page.items.iter().map(listed).collect::<Result<_, Problem>>()?;
        Ok((records, page.next.as_deref().map(name)))
    }
}

fn decoded<T>(entry: &StateEntry, decode: Decoder<T>) -> Result<T, Problem> {
    decode(&entry.value).map_err(|error| {
        let key = String::from_utf8_lossy(&entry.key);
        Problem::new(INTERNAL, format!("the system record '{key}' is corrupt: {error}"))
    })
}
