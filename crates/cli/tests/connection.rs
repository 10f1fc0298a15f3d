//! Runs the plugin against one loopback port that acts as an HTTP proxy, a SOCKS proxy and the API server.

use std::io::{BufRead as _, BufReader, Read, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Sender, channel};

use anyhow::{Result, ensure};
use serde_json::json;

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
fn serve(mut stream: &TcpStream, log: &Sender<String>) -> Result<()> {
    let mut reader = BufReader::new(stream);
    // SOCKS 5 with a password: RFC 1928 and RFC 1929.
    if reader.fill_buf()?.first() == Some(&5) {
        read_field(&mut reader, 1)?;
        stream.write_all(&[5, 2])?;
        let user = read_field(&mut reader, 1)?;
        let password = read_field(&mut reader, 0)?;
        stream.write_all(&[1, 0])?;
        let host = read_field(&mut reader, 4)?;
        read_bytes(&mut reader, 2)?;
        log.send(format!("SOCKS {host} {user} {password}\n"))?;
        stream.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0])?;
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
            format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
        };
        log.send(head)?;
        stream.write_all(response.as_bytes())?;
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
    let cluster = json!({ "server": server, "proxy-url": proxy_url });
    let kubeconfig = json!({
        "current-context": "test",
        "contexts": [{ "name": "test", "context": { "cluster": "c", "user": "u", "namespace": "shop" } }],
        "clusters": [{ "name": "c", "cluster": cluster }],
        "users": [{ "name": "u", "user": { "token": "secret" } }],
    });
    let file = tempfile::NamedTempFile::new()?;
    std::fs::write(&file, kubeconfig.to_string().replace("ADDRESS", &address))?;
    let output = Command::new(env!("CARGO_BIN_EXE_kubectl-holdfast"))
        .args(["suspend", "p"])
        .env_clear()
        // kubectl ignores a file that does not exist.
        .env("KUBECONFIG", format!("/absent:{}", file.path().display()))
        .envs(
            variables
                .iter()
                .map(|(name, value)| (name, value.replace("ADDRESS", &address))),
        )
        .output()?;
    ensure!(output.status.success(), "{output:?}");
    Ok(received.try_iter().collect())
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
    let list: serde_json::Value = serde_json::from_slice(&output.stdout)?;
    for (index, name) in ["backups-password", "backups-credentials", "backups"]
        .into_iter()
        .enumerate()
    {
        assert_eq!(list["items"][index]["metadata"]["name"], name);
    }
    Ok(())
}
