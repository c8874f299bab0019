//! Verification of a PostgreSQL server's certificate.

use quipu_client::transport::roots::{trusting, trusting_any_name, trusting_none};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use tokio_postgres::config::SslMode;
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::error::MirrorError;
use crate::target::{Host, Server, read_file};

const MAX_ROOTS_BYTES: u64 = 4 * 1024 * 1024;

pub(super) fn connector(server: &Server, host: &Host) -> Result<MakeRustlsConnect, MirrorError> {
    if host.ssl_mode == SslMode::Disable {
        return Ok(MakeRustlsConnect::new(trusting_none()));
    }
    let roots = match &server.root_certificates {
        Some(path) => {
            let pem = read_file(path, "sslrootcert", MAX_ROOTS_BYTES)?;
            CertificateDer::pem_slice_iter(&pem).filter_map(Result::ok).collect()
        }
        None => rustls_native_certs::load_native_certs().certs,
    };
    let trust = if server.checks_name { trusting } else { trusting_any_name };
    trust(roots).map(MakeRustlsConnect::new).map_err(|cause| {
        MirrorError::Refused(format!("no usable root certificate: {cause}; name a PEM file with sslrootcert=FILE"))
    })
}
