//! A TCP proxy in front of a Postgres server, which injects faults.
//!
//! | fault | effect |
//! |---|---|
//! | cut | connections are closed, and new ones are refused |
//! | stall | data is accepted, but not forwarded |
//! | freeze | data is not even read, as by a stopped process |
//! | lost answer | the server executes a commit, but its answer never arrives |

use std::{
    collections::HashSet,
    io::{Read, Write},
    net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

/// A local port that forwards to a server. Dropping it cuts all connections.
pub struct Wire {
    url: String,
    state: Arc<WireState>,
}

#[derive(Default)]
struct WireState {
    /// The open connections; `None` while the wire is cut.
    connections: Mutex<Option<Vec<Arc<Connection>>>>,
    /// New connections are stalled from the start.
    stalling: AtomicBool,
    /// The number of connections that were stalled from the start.
    stalled: AtomicUsize,
    /// `true` if the next commit loses its answer.
    losing: AtomicBool,
    /// The bytes after which each long request is interrupted, and how.
    upload_fault: Mutex<Option<(usize, UploadFault)>>,
    /// What clients have sent, once a test has asked for it.
    round_trips: Mutex<Option<Vec<Vec<u8>>>>,
}

/// What happens in the middle of a long request.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub enum UploadFault {
    /// It continues after this time.
    Pause(Duration),
    /// Its connection [freezes](Wire::freeze).
    Freeze,
}

impl Wire {
    /// Forwards to the server of this URL, which has the form `postgres://user@host:port/database`.
    pub fn to(url: &str) -> Self {
        let (user, rest) = url.rsplit_once('@').expect("a URL with a user");
        let (server, database) = rest.split_once('/').expect("a URL with a database");
        let server = server.to_socket_addrs().unwrap().next().unwrap();

        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let wire = Self {
            url: format!("{user}@127.0.0.1:{port}/{database}"),
            state: Arc::default(),
        };
        wire.mend();

        let state = wire.state.clone();
        thread::spawn(move || {
            for client in listener.incoming() {
                state.connect(client.unwrap(), server);
            }
        });
        wire
    }

    /// The URL of the database through this wire.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Closes all connections, and refuses new ones until [`mend`](Self::mend).
    pub fn cut(&self) {
        let connections = self.state.connections.lock().unwrap().take();
        connections
            .into_iter()
            .flatten()
            .for_each(|connection| connection.end());
    }

    /// Stalls all connections, and new ones until [`mend`](Self::mend): they accept data and forward nothing. Stalled
    /// connections stay so.
    pub fn stall(&self) {
        let connections = self.state.connections.lock().unwrap();
        self.state.stalling.store(true, Ordering::SeqCst);
        for connection in connections.iter().flatten() {
            connection.stalled.store(true, Ordering::SeqCst);
        }
    }

    /// Lets the open connections act as those of a stopped process. Nothing is read, so a large answer blocks the
    /// server. They stay open until the wire is cut.
    pub fn freeze(&self) {
        for connection in self.state.connections.lock().unwrap().iter().flatten() {
            connection.frozen.store(true, Ordering::SeqCst);
        }
    }

    /// Lets the open connections act as those of a dead host: the server's packets are not even acknowledged.
    #[cfg(target_os = "linux")]
    pub fn drop_packets(&self) {
        /// The instruction `BPF_RET`. Its value is the number of bytes to keep.
        const RETURN: u16 = 6;

        self.freeze();
        for connection in self.state.connections.lock().unwrap().iter().flatten() {
            let drop_all = [socket2::SockFilter::new(RETURN, 0, 0, 0)];
            socket2::SockRef::from(&connection.server)
                .attach_filter(&drop_all)
                .unwrap();
        }
    }

    /// Interrupts each request once it has reached this many bytes.
    pub fn interrupt_uploads(&self, bytes: usize, fault: UploadFault) {
        *self.state.upload_fault.lock().unwrap() = Some((bytes, fault));
    }

    /// Returns what clients have sent in each round trip since the last call. A round trip ends with the server's first answer.
    pub fn take_round_trips(&self) -> Vec<String> {
        let sent = self.state.round_trips.lock().unwrap().replace(Vec::new());
        let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
        sent.into_iter().flatten().map(text).collect()
    }

    /// The number of connections that were opened while the wire was stalled.
    pub fn made_while_stalled(&self) -> usize {
        self.state.stalled.load(Ordering::SeqCst)
    }

    /// Forwards new connections again.
    pub fn mend(&self) {
        self.state.stalling.store(false, Ordering::SeqCst);
        self.state.connections.lock().unwrap().get_or_insert_default();
    }

    /// Loses the answer to the next commit, or to the next publish that commits by itself. The server executes it.
    pub fn lose_next_answer(&self) {
        self.state.losing.store(true, Ordering::SeqCst);
    }
}

impl Drop for Wire {
    fn drop(&mut self) {
        self.cut();
    }
}

impl WireState {
    fn connect(self: &Arc<Self>, client: TcpStream, server: SocketAddr) {
        let mut connections = self.connections.lock().unwrap();
        let Some(open) = &mut *connections else { return };
        let Ok(server) = TcpStream::connect(server) else {
            return;
        };

        for end in [&client, &server] {
            end.set_nodelay(true).unwrap();
        }

        let stalled = self.stalling.load(Ordering::SeqCst);
        self.stalled.fetch_add(usize::from(stalled), Ordering::SeqCst);
        let connection = Arc::new(Connection {
            client,
            server,
            losing: AtomicBool::new(false),
            stalled: AtomicBool::new(stalled),
            frozen: AtomicBool::new(false),
            unanswered: AtomicUsize::new(0),
        });
        open.push(connection.clone());

        let wire = self.clone();
        let request_side = connection.clone();
        thread::spawn(move || request_side.forward_requests(&wire));
        thread::spawn(move || connection.forward_answers());
    }

    /// Records a client's data, which follows `earlier` bytes of the same request, and returns its fault.
    fn record(&self, data: &[u8], earlier: usize) -> Option<UploadFault> {
        if let Some(trips) = &mut *self.round_trips.lock().unwrap() {
            match trips.last_mut().filter(|_| earlier > 0) {
                Some(trip) => trip.extend(data),
                None => trips.push(data.to_vec()),
            }
        }
        let (bytes, fault) = (*self.upload_fault.lock().unwrap())?;
        (earlier..earlier + data.len()).contains(&bytes).then_some(fault)
    }
}

struct Connection {
    client: TcpStream,
    server: TcpStream,
    /// Answers of the server are dropped.
    losing: AtomicBool,
    /// Data of both sides is dropped.
    stalled: AtomicBool,
    /// Neither side is read or closed.
    frozen: AtomicBool,
    /// The bytes that the client has sent since the server's last answer.
    unanswered: AtomicUsize,
}

impl Connection {
    /// Forwards the data of the client until one side closes.
    fn forward_requests(&self, wire: &WireState) {
        let mut buffer = vec![0; 1 << 16];
        let mut publishing = HashSet::new();
        while let Ok(n @ 1..) = (&self.client).read(&mut buffer) {
            if self.stalled.load(Ordering::SeqCst) {
                continue;
            }

            let message = &buffer[..n];
            match wire.record(message, self.unanswered.fetch_add(n, Ordering::SeqCst)) {
                Some(UploadFault::Pause(time)) => thread::sleep(time),
                Some(UploadFault::Freeze) => self.frozen.store(true, Ordering::SeqCst),
                None => {}
            }
            if self.frozen.load(Ordering::SeqCst) {
                return;
            }

            let commits = publishes(message, &mut publishing) || contains(message, b"COMMIT");
            if commits && wire.losing.swap(false, Ordering::SeqCst) {
                self.losing.store(true, Ordering::SeqCst);
            }
            if (&self.server).write_all(message).is_err() {
                break;
            }
        }
        self.end_unless_frozen();
    }

    /// Forwards the answers of the server until one side closes, or until the answer to lose has arrived.
    fn forward_answers(&self) {
        const READY_AND_IDLE: &[u8] = b"Z\0\0\0\x05I";
        let mut buffer = vec![0; 1 << 16];
        while let Ok(n @ 1..) = (&self.server).read(&mut buffer) {
            if self.stalled.load(Ordering::SeqCst) {
                continue;
            }
            if self.frozen.load(Ordering::SeqCst) {
                return;
            }

            self.unanswered.store(0, Ordering::SeqCst);
            let answer = &buffer[..n];
            if self.losing.load(Ordering::SeqCst) {
                if answer.ends_with(READY_AND_IDLE) {
                    break;
                }
            } else if (&self.client).write_all(answer).is_err() {
                break;
            }
        }
        self.end_unless_frozen();
    }

    fn end_unless_frozen(&self) {
        if !self.frozen.load(Ordering::SeqCst) {
            self.end();
        }
    }

    fn end(&self) {
        for end in [&self.client, &self.server] {
            // It may be closed already.
            let _ended = end.shutdown(Shutdown::Both);
        }
    }
}

/// Returns `true` if a client runs a statement that publishes. `publishing` has the names of the prepared statements
/// that do.
fn publishes(mut messages: &[u8], publishing: &mut HashSet<Vec<u8>>) -> bool {
    while let [kind, l1, l2, l3, l4, body @ ..] = messages {
        let mut texts = body.split(|byte| *byte == 0);
        let first = texts.next().unwrap_or_default();
        let second = texts.next().unwrap_or_default();
        match kind {
            // Parse: a name and a statement.
            b'P' if contains(second, b".publish(") || contains(second, b".stream_events (") => {
                publishing.insert(first.to_vec());
            }
            b'P' => drop(publishing.remove(first)),
            // Bind: a portal, and the name of a statement.
            b'B' if publishing.contains(second) => return true,
            _ => {}
        }
        let length = u32::from_be_bytes([*l1, *l2, *l3, *l4]) as usize;
        messages = messages.get(1 + length..).unwrap_or_default();
    }
    false
}

fn contains(message: &[u8], text: &[u8]) -> bool {
    message.windows(text.len()).any(|window| window == text)
}
