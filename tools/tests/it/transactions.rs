//! Deletes, atomic transactions, offline signing, file hashes and range scans.
