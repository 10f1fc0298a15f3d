//! A TLS-terminating TCP proxy for tests.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::{Context, Result};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;

/// Terminates TLS with a PEM certificate and key, and forwards to `inner`. Returns only on error.
pub async fn serve(listener: TcpListener, certificate: &str, key: &str, inner: SocketAddr) -> Result<()> {
    let chain = CertificateDer::pem_slice_iter(certificate.as_bytes()).collect::<Result<Vec<_>, _>>();
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).context("the key is not PEM")?;
    let config = ServerConfig::builder_with_provider(Arc::new(rustls::crypto::aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(chain.context("the certificate is not PEM")?, key)
        .context("the certificate cannot be used")?;
    let acceptor = TlsAcceptor::from(Arc::new(config));
    loop {
        let (socket, _) = listener.accept().await?;
        let acceptor = acceptor.clone();
        // Disconnects and failed handshakes are expected.
        tokio::spawn(async move {
            let mut outer = acceptor.accept(socket).await?;
            let mut inner = TcpStream::connect(inner).await?;
            copy_bidirectional(&mut outer, &mut inner).await
        });
    }
}
