//! Runs the plugin against one loopback port that acts as an HTTP proxy, a SOCKS proxy and the API server.

use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Command;
use std::sync::Arc;
use std::sync::mpsc::{Sender, channel};

use anyhow::{Result, ensure};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{aws_lc_rs, verify_tls13_signature_with_raw_key};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    DigitallySignedStruct, DistinguishedName, RootCertStore, ServerConfig, ServerConnection, SignatureScheme,
    StreamOwned,
};
use serde_json::{Value, json};

fn read_bytes(stream: &mut impl Read, count: usize) -> Result<Vec<u8>> {
    let mut bytes = vec![0; count];
    stream.read_exact(&mut bytes)?;
    Ok(bytes)
}

/// Skips `offset` bytes of a SOCKS message, and reads a field that starts with its length.
fn read_field(stream: &mut impl Read, offset: usize) -> Result<String> {
    let length = read_bytes(stream, offset + 1)?[offset];
    Ok(String::from_utf8(read_bytes(stream, length.into())?)?)
}

/// Accepts any tunnel, answers every request with an object, and logs the handshakes and request headers.
fn serve(stream: impl Read + Write, log: &Sender<String>) -> Result<()> {
    serve_with_status(stream, log, || Ok(200))
}

/// Like [`serve`]. `status` chooses the code of each response, or closes the connection with an error.
fn serve_with_status(
    stream: impl Read + Write,
    log: &Sender<String>,
    status: impl Fn() -> Result<u16>,
) -> Result<()> {
    let mut reader = BufReader::new(stream);
    // SOCKS 5 with a password: RFC 1928 and RFC 1929.
    if reader.fill_buf()?.first() == Some(&5) {
        read_field(&mut reader, 1)?;
        reader.get_mut().write_all(&[5, 2])?;
        let user = read_field(&mut reader, 1)?;
        let password = read_field(&mut reader, 0)?;
        reader.get_mut().write_all(&[1, 0])?;
        let host = read_field(&mut reader, 4)?;
        read_bytes(&mut reader, 2)?;
        log.send(format!("SOCKS {host} {user} {password}\n"))?;
        reader.get_mut().write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])?;
    }
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            ensure!(reader.read_line(&mut head)? > 0, "the connection was closed");
        }
        let length = head
            .lines()
            .find_map(|line| line.strip_prefix("content-length: "));
        read_bytes(&mut reader, length.unwrap_or("0").parse()?)?;
        let response = if head.starts_with("CONNECT") {
            "HTTP/1.1 200 OK\r\n\r\n".to_owned()
        } else {
            let body = json!({ "metadata": { "name": "p", "namespace": "shop" } }).to_string();
            format!(
                "HTTP/1.1 {} -\r\ncontent-length: {}\r\n\r\n{body}",
                status()?,
                body.len()
            )
        };
        log.send(head)?;
        reader.get_mut().write_all(response.as_bytes())?;
    }
}

/// Runs `suspend` and returns what the port received. `ADDRESS` in an argument stands for the port's address.
fn suspend(server: &str, proxy_url: &str, variables: &[(&str, &str)]) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    let (log, received) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let log = log.clone();
            std::thread::spawn(move || serve(&stream, &log));
        }
    });

    let resolve = |text: &str| text.replace("ADDRESS", &address);
    let cluster = json!({ "server": resolve(server), "proxy-url": resolve(proxy_url) });
    let variables: Vec<_> = variables
        .iter()
        .map(|(name, value)| (*name, resolve(value)))
        .collect();
    run_suspend(&cluster, &json!({ "token": "secret" }), &variables)?;

    Ok(received.try_iter().collect())
}

/// Runs `suspend` with this cluster and user in the kubeconfig. Fails with the plugin's output.
fn run_suspend(cluster: &Value, user: &Value, variables: &[(&str, String)]) -> Result<()> {
    let kubeconfig = json!({
        "current-context": "test",
        "contexts": [{ "name": "test", "context": { "cluster": "c", "user": "u", "namespace": "shop" } }],
        "clusters": [{ "name": "c", "cluster": cluster }],
        "users": [{ "name": "u", "user": user }],
    });
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, kubeconfig.to_string())?;

    let output = Command::new(env!("CARGO_BIN_EXE_kubectl-holdfast"))
        .args(["suspend", "p"])
        .env_clear()
        // kubectl ignores a file that does not exist.
        .env("KUBECONFIG", format!("/absent:{}", file.path().display()))
        .envs(variables.iter().cloned())
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(())
}

/// Accepts only the client with this certificate and its private key. Unlike the API server, rustls's own verifier
/// cannot read a version 1 certificate.
#[derive(Debug)]
struct KnownClient {
    certificate: CertificateDer<'static>,
    public_key: SubjectPublicKeyInfoDer<'static>,
}

impl ClientCertVerifier for KnownClient {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        assert_eq!(certificate[..], self.certificate[..]);
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Err(rustls::Error::General("expected TLS 1.3".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        _: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = aws_lc_rs::default_provider().signature_verification_algorithms;
        verify_tls13_signature_with_raw_key(message, &self.public_key, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ECDSA_NISTP256_SHA256]
    }
}

#[test]
fn version_1_client_certificate_is_sent_to_a_trusted_server_only() -> Result<()> {
    let identity = std::path::absolute("tests/fixture/version-1.pem")?;
    let key = aws_lc_rs::sign::any_supported_type(&PrivateKeyDer::from_pem_file(&identity)?)?;
    let client = KnownClient {
        certificate: CertificateDer::from_pem_file(&identity)?,
        public_key: key.public_key().expect("a public key").into_owned(),
    };
    let server = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let server_key = PrivateKeyDer::Pkcs8(server.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(Arc::new(client))
        .with_single_cert(vec![server.cert.der().clone()], server_key)?;

    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("https://{}", listener.local_addr()?);
    let (log, _received) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let log = log.clone();
            let connection = ServerConnection::new(Arc::new(config.clone()));
            std::thread::spawn(move || serve(StreamOwned::new(connection?, stream), &log));
        }
    });

    let authority = tempfile::NamedTempFile::new()?;
    let cluster = json!({ "server": url, "certificate-authority": authority.path() });
    let user = json!({ "client-certificate": identity, "client-key": identity });
    std::fs::write(&authority, server.cert.pem())?;
    run_suspend(&cluster, &user, &[])?;

    let other = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    std::fs::write(&authority, other.cert.pem())?;
    let error = run_suspend(&cluster, &user, &[]).expect_err("the server is not trusted");
    assert!(error.to_string().contains("invalid peer certificate"), "{error}");
    Ok(())
}

/// Runs `suspend` with a credential plugin whose certificate is replaced after the first request. The server answers
/// the old one with the code `rejection`, or else closes the connection, as a proxy can.
fn suspend_with_short_lived_certificate(expiry: Option<&str>, rejection: Option<u16>) -> Result<()> {
    let generate = || rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]);
    let (server, old, new) = (generate()?, generate()?, generate()?);
    let credential = |identity: &rcgen::CertifiedKey<rcgen::KeyPair>, expiry: Option<&str>| {
        let status = json!({
            "clientCertificateData": identity.cert.pem(),
            "clientKeyData": identity.signing_key.serialize_pem(),
            "expirationTimestamp": expiry,
        });
        json!({ "status": status }).to_string()
    };
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, credential(&old, expiry))?;

    let provider = Arc::new(aws_lc_rs::default_provider());
    let mut clients = RootCertStore::empty();
    clients.add_parsable_certificates([old.cert.der().clone(), new.cert.der().clone()]);
    let verifier = WebPkiClientVerifier::builder_with_provider(clients.into(), provider.clone()).build()?;
    let server_key = PrivateKeyDer::Pkcs8(server.signing_key.serialize_der().into());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(verifier)
        .with_single_cert(vec![server.cert.der().clone()], server_key)?;

    let listener = TcpListener::bind("127.0.0.1:0")?;
    let url = format!("https://{}", listener.local_addr()?);
    let (log, received) = channel();
    let (path, renewed) = (file.path().to_owned(), credential(&new, None));
    let handle = Arc::new(move |mut stream: std::net::TcpStream| {
        let mut connection = ServerConnection::new(Arc::new(config.clone()))?;
        connection.complete_io(&mut stream)?;
        let is_new = connection.peer_certificates() == Some(std::slice::from_ref(new.cert.der()));

        serve_with_status(StreamOwned::new(connection, stream), &log, || {
            if is_new {
                log.send("renewed".to_owned())?;
            } else if std::fs::read_to_string(&path)? == renewed {
                return rejection.ok_or_else(|| anyhow::anyhow!("the certificate has expired"));
            } else {
                std::fs::write(&path, &renewed)?;
            }
            Ok(200)
        })
    });
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let handle = handle.clone();
            std::thread::spawn(move || handle(stream));
        }
    });

    let cluster = json!({ "server": url, "insecure-skip-tls-verify": true });
    let user = json!({ "exec": { "command": "/bin/cat", "args": [file.path()] } });
    run_suspend(&cluster, &user, &[])?;
    ensure!(received.try_iter().any(|line| line == "renewed"));
    Ok(())
}

#[test]
fn certificate_of_a_credential_plugin_is_renewed_when_it_expires() -> Result<()> {
    suspend_with_short_lived_certificate(Some("2020-01-01T00:00:00Z"), None)
}

#[test]
fn certificate_of_a_credential_plugin_is_renewed_when_the_server_rejects_it() -> Result<()> {
    suspend_with_short_lived_certificate(None, Some(401))
}

#[test]
fn writes_have_a_field_manager_that_flux_keeps() -> Result<()> {
    let log = suspend("http://ADDRESS", "", &[])?;
    assert!(log.contains("fieldManager=holdfast-cli "), "{log}");
    assert_eq!(log.matches("user-agent: holdfast-cli/").count(), 2, "{log}");
    Ok(())
}

#[test]
fn excluded_server_is_reached_without_the_proxy() -> Result<()> {
    for no_proxy in ["*", "", "example.test,"] {
        let proxy = "http://ADDRESS";
        let variables = [
            ("HTTPS_PROXY", proxy),
            ("HTTP_PROXY", proxy),
            ("NO_PROXY", no_proxy),
        ];
        let log = suspend("http://ADDRESS", "", &variables)?;
        assert!(log.starts_with("GET /apis/"), "{log}");
    }
    Ok(())
}

#[test]
fn http_proxy_from_the_environment_gets_its_credentials() -> Result<()> {
    let variables = [("http_proxy", "me@corp:p%2Fw@ADDRESS"), ("NO_PROXY", "127.0.0.1")];
    let log = suspend("http://api.test:8080", "", &variables)?;
    assert!(log.starts_with("CONNECT api.test:8080 "), "{log}");
    // `me@corp:p/w` in Base64.
    assert!(log.contains("Basic bWVAY29ycDpwL3c="), "{log}");
    Ok(())
}

#[test]
fn socks_proxy_in_the_kubeconfig_overrides_the_environment() -> Result<()> {
    let variables = [("HTTP_PROXY", "http://ADDRESS"), ("NO_PROXY", "*")];
    let log = suspend("http://api.test:8080", "socks5://me:p%2Fw@ADDRESS", &variables)?;
    for part in [
        "SOCKS api.test me p/w\n",
        "Bearer secret",
        "user-agent: holdfast-cli/",
    ] {
        assert!(log.contains(part), "{part}: {log}");
    }
    Ok(())
}

#[test]
fn init_prints_manifests_without_a_kubeconfig() -> Result<()> {
    let home = tempfile::tempdir()?;
    let output = Command::new(env!("CARGO_BIN_EXE_kubectl-holdfast"))
        .args("init s3://bucket/shop -n shop --dry-run -o json".split(' '))
        .env_clear()
        .env("HOME", home.path())
        .envs([("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key")])
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("AWS_ACCESS_KEY_ID"));
    let list: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    for (index, name) in ["backups-password", "backups-credentials", "backups"]
        .into_iter()
        .enumerate()
    {
        assert_eq!(list["items"][index]["metadata"]["name"], name);
    }
    Ok(())
}

/// Runs the plugin without a kubeconfig, and returns its exit code and standard error.
fn run_offline(line: &str, variables: &[(&str, &str)]) -> Result<(Option<i32>, String)> {
    let home = tempfile::tempdir()?;
    std::fs::write(home.path().join("password.txt"), "password")?;
    let output = Command::new(env!("CARGO_BIN_EXE_kubectl-holdfast"))
        .args(line.split(' '))
        .current_dir(home.path())
        .env_clear()
        .env("HOME", home.path())
        .envs(variables.iter().copied())
        .output()?;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}

#[test]
fn session_token_is_refused_for_a_new_repository_and_only_a_warning_for_an_existing_one() -> Result<()> {
    let keys = ["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"].map(|name| (name, "x"));
    for (flags, expected, prefix) in [
        ("", 1, "error"),
        (" --existing --password-file password.txt", 0, "warning"),
    ] {
        let (code, stderr) = run_offline(&format!("init s3://bucket/shop --dry-run{flags}"), &keys)?;

        assert_eq!(code, Some(expected), "{stderr}");
        for text in [
            &format!("{prefix}: AWS_SESSION_TOKEN"),
            "workload identity",
            "--credentials-secret",
        ] {
            assert!(stderr.contains(text), "{stderr}");
        }
    }
    Ok(())
}

#[test]
fn commands_say_when_a_date_ends() -> Result<()> {
    for command in ["cat wiki home.md", "ls wiki", "restore wiki", "rollback wiki"] {
        for (zone, end) in [
            (
                "<+14>-14",
                "2027-01-02T09:59:59Z, the end of that day in your time zone",
            ),
            ("PST8", "2027-01-02T23:59:59Z, the end of that day in UTC"),
        ] {
            let (_, stderr) = run_offline(&format!("{command} --at 2027-01-02"), &[("TZ", zone)])?;
            assert_eq!(stderr.matches(end).count(), 1, "{stderr}");
        }
    }
    Ok(())
}
