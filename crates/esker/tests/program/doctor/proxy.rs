//! A reverse proxy on loopback that makes one of the usual mistakes.

use std::{
    io::{self, BufRead as _, BufReader, Write as _},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mistake {
    None,
    DropsUpgrade,
    ReplacesHost,
    DropsAddress,
    ReportsAnotherAddress,
    ServesMetrics,
    HidesProxyCheck,
    /// It serves a page of its own, with a date in the past.
    IsAnOldWebServer,
}

pub(super) struct Proxy {
    pub(super) url: String,
    route: Arc<Mutex<(String, Mistake)>>,
}

impl Proxy {
    pub(super) fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let proxy = Self {
            url: format!("ws://{}", listener.local_addr().unwrap()),
            route: Arc::new(Mutex::new((String::new(), Mistake::None))),
        };
        let route = Arc::clone(&proxy.route);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (relay, mistake) = route.lock().unwrap().clone();
                thread::spawn(move || forward(client, &relay, mistake));
            }
        });
        proxy
    }

    pub(super) fn route(&self, relay: &str, mistake: Mistake) {
        *self.route.lock().unwrap() = (relay.to_owned(), mistake);
    }
}

fn forward(mut client: TcpStream, relay: &str, mistake: Mistake) -> io::Result<()> {
    let mut reader = BufReader::new(client.try_clone()?);
    let lines = (&mut reader).lines().map_while(Result::ok);
    let mut head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
    let own = match mistake {
        Mistake::IsAnOldWebServer => Some("200 OK\r\nDate: Sun, 06 Nov 1994 08:49:37 GMT"),
        Mistake::HidesProxyCheck if head[0].contains("/proxyz") => Some("404 Not Found"),
        _ if head[0].contains("/metrics") && mistake != Mistake::ServesMetrics => Some("404 Not Found"),
        _ => None,
    };
    if let Some(answer) = own {
        return write!(client, "HTTP/1.1 {answer}\r\nContent-Length: 0\r\n\r\n");
    }
    let mut remove = |name: &str| head.retain(|line| !line.to_lowercase().starts_with(name));
    match mistake {
        Mistake::DropsUpgrade => remove("upgrade:"),
        Mistake::ReplacesHost => {
            remove("host:");
            head.push("Host: backend".into());
        }
        _ => {}
    }
    match mistake {
        Mistake::DropsAddress => {}
        Mistake::ServesMetrics if head[0].contains("/metrics") => {}
        Mistake::ReportsAnotherAddress => head.push("X-Forwarded-For: 127.0.0.9".into()),
        _ => head.push(format!("X-Forwarded-For: {}", client.peer_addr()?.ip())),
    }
    let mut from_relay = TcpStream::connect(relay)?;
    let mut to_relay = from_relay.try_clone()?;
    to_relay.write_all((head.join("\r\n") + "\r\n\r\n").as_bytes())?;
    thread::spawn(move || io::copy(&mut reader, &mut to_relay));
    io::copy(&mut from_relay, &mut client)?;
    client.shutdown(Shutdown::Both)
}
