//! The hash that represents a file in the ledger.

use std::io::{self, BufRead, BufReader, Read};

use ring::digest::{Context, SHA256};

/// Size of the read buffer.
const BUFFER_BYTES: usize = 64 * 1024;

/// Returns `sha256:` followed by the SHA-256 of `content` in lower-case hex, as `sha256sum` prints it. This is the
/// value that `quipu tx put --hash-file` stores and `quipu receipt verify --file` looks for.
///
/// The content is streamed, so it may have any size.
///
/// # Errors
/// If reading fails.
pub fn file_hash(content: impl Read) -> io::Result<String> {
    let mut content = BufReader::with_capacity(BUFFER_BYTES, content);
    let mut digest = Context::new(&SHA256);
    loop {
        match content.fill_buf() {
            Ok([]) => return Ok(format!("sha256:{}", hex::encode(digest.finish()))),
            Ok(chunk) => {
                digest.update(chunk);
                let length = chunk.len();
                content.consume(length);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}
