//! Loopback servers that stand in for the endpoints of cloud providers.

use holdfast_testkit::tls;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::thread;
use tokio::net::TcpListener;

/// Starts a server on a background thread and returns its address.
pub fn listen(serve: impl AsyncFnOnce(TcpListener) + Send + 'static) -> SocketAddr {
    let (sender, receiver) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            sender.send(listener.local_addr().unwrap()).unwrap();
            serve(listener).await
        })
    });
    receiver.recv().unwrap()
}

/// Handles each connection on its own thread. Disconnects are expected.
fn accept(handle: impl Fn(TcpStream) -> io::Result<()> + Clone + Send + 'static) -> SocketAddr {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    thread::spawn(move || {
        while let Ok((client, _)) = listener.accept() {
            let handle = handle.clone();
            thread::spawn(move || handle(client));
        }
    });
    address
}

/// Reads an HTTP request up to its body. Returns that text and the length of the body.
pub fn read_head(reader: &mut impl BufRead) -> io::Result<(String, u64)> {
    let mut head = String::new();
    while reader.read_line(&mut head)? > 2 {}
    let length = head
        .to_lowercase()
        .lines()
        .find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    Ok((head, length.unwrap_or(0)))
}

/// Reads one HTTP request, including its body.
pub fn read_request(client: &TcpStream) -> io::Result<String> {
    let mut reader = BufReader::new(client);
    let (mut request, length) = read_head(&mut reader)?;
    reader.take(length).read_to_string(&mut request)?;
    Ok(request)
}

/// Starts an HTTP server. `respond` maps the text of a request to a status code and a body.
pub fn http(respond: impl Fn(&str) -> (u16, String) + Clone + Send + 'static) -> SocketAddr {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    accept(move |mut client| {
        let (status, body) = respond(&read_request(&client)?);
        let length = body.len();
        write!(
            client,
            "HTTP/1.1 {status} Status\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n{body}"
        )
    })
}

/// Makes the plain HTTP server `inner` answer for `https://HOST`, so that clients run with their production addresses.
/// Returns the value for `HTTPS_PROXY` and the PEM certificate to trust.
pub fn impersonate(host: &str, inner: SocketAddr) -> (String, String) {
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
    let generated = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    let certificate = generated.cert.pem();
    let key = generated.signing_key.serialize_pem();
    let secure = listen(async move |listener| {
        let _ = tls::serve(listener, &certificate, &key, inner).await;
    });
    let proxy = accept(move |mut client| {
        read_request(&client)?;
        let server = TcpStream::connect(secure)?;
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n")?;
        let forward = |mut from: &TcpStream, mut to: &TcpStream| {
            let _ = io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Write);
        };
        thread::scope(|scope| {
            scope.spawn(|| forward(&client, &server));
            forward(&server, &client);
        });
        Ok(())
    });
    (format!("http://{proxy}"), generated.cert.pem())
}

/// Starts a reverse proxy that rejects request bodies over 1 MiB, as nginx does by default.
pub fn limit_bodies(inner: SocketAddr) -> SocketAddr {
    reverse_proxy(inner, |_, length| {
        (length > 1 << 20).then_some("413 Request Entity Too Large")
    })
}

/// Starts a reverse proxy. `intercept` gets each request's head in lowercase and the length of its body. It returns the
/// status with which the proxy itself answers, or `None` to forward the request.
pub fn reverse_proxy(
    inner: SocketAddr,
    intercept: impl Fn(&str, u64) -> Option<&'static str> + Clone + Send + 'static,
) -> SocketAddr {
    accept(move |mut client| {
        let mut reader = BufReader::new(&client);
        let (head, length) = read_head(&mut reader)?;
        let mut body = reader.take(length);

        if let Some(status) = intercept(&head.to_lowercase(), length) {
            io::copy(&mut body, &mut io::sink())?;
            let page =
                format!("<html>\r\n<head><title>{status}</title></head>\r\n<body>\r\n</body>\r\n</html>\r\n");
            return write!(client, "HTTP/1.1 {status}\r\nConnection: close\r\n\r\n{page}");
        }

        let mut server = TcpStream::connect(inner)?;
        write!(server, "{}\r\nConnection: close\r\n\r\n", head.trim_end())?;
        io::copy(&mut body, &mut server)?;
        io::copy(&mut server, &mut client).map(drop)
    })
}

/// Starts a reverse proxy that passes each page of a bucket's listing through `rewrite`.
pub fn rewriting_proxy(
    inner: SocketAddr,
    rewrite: impl Fn(String) -> String + Clone + Send + 'static,
) -> SocketAddr {
    accept(move |mut client| {
        let mut reader = BufReader::new(&client);
        let (head, length) = read_head(&mut reader)?;
        let mut server = TcpStream::connect(inner)?;
        write!(server, "{}\r\nConnection: close\r\n\r\n", head.trim_end())?;
        io::copy(&mut reader.take(length), &mut server)?;
        if !head.contains("list-type=2") {
            return io::copy(&mut server, &mut client).map(drop);
        }

        let response = read_request(&server)?;
        let (head, page) = response.split_once("\r\n\r\n").unwrap_or_default();
        let status = head.lines().next().unwrap_or_default();
        write!(
            client,
            "{status}\r\nConnection: close\r\n\r\n{}",
            rewrite(page.to_owned())
        )
    })
}
