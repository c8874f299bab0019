//! Integration tests of `quipu-crypto`, in one binary so that shared code is compiled and linked once.
#![allow(
    clippy::arithmetic_side_effects,
    clippy::cast_possible_truncation,
    clippy::indexing_slicing,
    clippy::panic,
    clippy::unwrap_used,
    reason = "test code: a panic is a test failure"
)]

mod decoding;
mod key_file;
mod key_file_formats;
mod key_file_secrets;
mod lanes;
mod lattice;
mod merkle;
mod openssl;
mod zip215;
