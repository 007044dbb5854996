//! An HTTP client with a connection pool, timeouts and retries, for S3 and ACME (RELAY-186).

mod body;
mod error;
mod retry;
mod transport;

use std::time::Duration;

use bytes::Bytes;
use hyper::{
    Request, Response,
    header::{HeaderValue, USER_AGENT},
};
use hyper_util::{
    client::legacy::Client,
    rt::{TokioExecutor, TokioTimer},
};
use tokio::time::timeout;

use self::transport::Transport;
pub use self::{
    body::{RequestBody, ResponseBody},
    error::HttpError,
    retry::{Retries, RetryPolicy, is_transient, requested_pause},
};
use crate::{connector::Connector, http::AGENT};

/// The time after which the pool closes an unused connection. It is shorter than the default
/// `RetryPolicy::stall_timeout`. So if a firewall silently drops all connections, the pool is empty by the time
/// that one request has timed out, and the retry gets a new connection.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
const MAX_IDLE_CONNECTIONS: usize = 32;

/// The bytes that a connection buffers in each direction.
const BUFFER_SIZE: usize = 128 << 10;

/// Sends requests with absolute URLs, and follows no redirect. Clones share their connections.
#[derive(Clone)]
pub struct HttpClient {
    pool: Client<Transport, RequestBody>,
    policy: RetryPolicy,
}

impl HttpClient {
    /// Creates a client, which connects with its first request.
    pub fn new(connector: Connector, policy: RetryPolicy) -> Self {
        let pool = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_TIMEOUT)
            .pool_max_idle_per_host(MAX_IDLE_CONNECTIONS)
            .http1_max_buf_size(BUFFER_SIZE)
            .build(Transport {
                connector,
                stall_timeout: policy.stall_timeout,
            });
        Self { pool, policy }
    }

    /// Returns a new budget of retries for one operation. The client never retries by itself, because only the
    /// caller knows what is safe to repeat.
    pub fn retries(&self) -> Retries {
        Retries::new(self.policy)
    }

    /// Sends a request once, and reads a response whose body has at most `body_limit` bytes.
    pub async fn fetch_once(
        &self,
        request: Request<Bytes>,
        body_limit: usize,
    ) -> Result<Response<Bytes>, HttpError> {
        let (head, body) = self.send_once(request.map(RequestBody::from)).await?.into_parts();
        Ok(Response::from_parts(head, body.read_all(body_limit).await?))
    }

    /// Sends a request once, and streams both bodies.
    pub async fn send_once(
        &self,
        mut request: Request<RequestBody>,
    ) -> Result<Response<ResponseBody>, HttpError> {
        request
            .headers_mut()
            .insert(USER_AGENT, HeaderValue::from_static(AGENT));
        let length = request.body().remaining();
        let mut body_sent = request.body_mut().on_sent();
        let mut pending = self.pool.request(request);

        // The transport limits the time for connecting and writing. The wait for the response begins after that.
        let (response, is_sent) = tokio::select! {
            response = &mut pending => (response, body_sent.try_recv().is_ok()),
            signal = &mut body_sent => {
                let response = timeout(self.policy.response_timeout(length), pending).await;
                (response.map_err(|_| HttpError::Stalled)?, signal.is_ok())
            }
        };

        let response = response.map_err(|error| HttpError::from_cause(&error))?;
        // A server may refuse early, but it cannot have stored a body that it has not received.
        if response.status().is_success() && length > 0 && !is_sent {
            return Err(HttpError::Broken(
                "the server confirmed a request before its end".into(),
            ));
        }
        Ok(response.map(|body| ResponseBody::new(body, self.policy.stall_timeout)))
    }
}

#[cfg(test)]
mod tests {
    use std::{io::Write as _, net::TcpListener, sync::Arc};

    use esker_testing::{
        fault_proxy::{Fault, FaultProxy},
        poll_while,
    };
    use futures_util::{StreamExt as _, stream};
    use tokio::task::yield_now;

    use super::*;

    const SHORT: Duration = Duration::from_millis(300);
    const LONG: Duration = Duration::from_mins(1);

    fn client(stall_timeout: Duration) -> HttpClient {
        let policy = RetryPolicy {
            stall_timeout,
            ..RetryPolicy::default()
        };
        HttpClient::new(Connector::default(), policy)
    }

    fn echo_server() -> FaultProxy {
        FaultProxy::mock(|request| Response::new(request.into_body()))
    }

    fn put<B>(server: &FaultProxy, body: B) -> Request<B> {
        Request::put(format!("http://127.0.0.1:{}/", server.port()))
            .body(body)
            .unwrap()
    }

    #[tokio::test]
    async fn relay_186_a_response_beyond_the_limit_is_a_permanent_error() {
        let server = echo_server();
        let client = client(LONG);
        let response = client.fetch_once(put(&server, "hello".into()), 5).await;
        assert_eq!(response.unwrap().into_body(), "hello");
        let response = client.fetch_once(put(&server, "hello".into()), 4).await;
        assert!(!response.unwrap_err().is_transient());
    }

    #[tokio::test]
    async fn relay_187_a_body_that_the_server_does_not_read_fails_and_is_released() {
        for fault in [Fault::Stall, Fault::Reset, Fault::Status(200)] {
            let server = echo_server();
            server.inject(0, fault);
            let chunk = Arc::new(Bytes::from(vec![0; 1 << 16]));
            let chunks = stream::repeat(Arc::clone(&chunk)).map(|chunk| Ok(chunk.slice(..)));
            let request = put(&server, RequestBody::new(1 << 40, chunks.boxed()));
            let client = client(SHORT);
            let error = client.send_once(request).await.err().unwrap();
            assert!(
                fault != Fault::Stall || matches!(error, HttpError::Stalled),
                "{error}"
            );
            poll_while!(Arc::strong_count(&chunk) > 1, yield_now().await);
        }
    }

    /// Sends an endless body to a server that answers and closes between the client's last read and its next write.
    async fn put_to_closing_server(answer: &'static str) -> Result<Response<ResponseBody>, HttpError> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/", listener.local_addr().unwrap());
        let closing = stream::once(async move {
            listener.accept().unwrap().0.write_all(answer.as_bytes()).unwrap();
            stream::repeat(Bytes::from(vec![0; 1 << 16])).map(Ok)
        });
        let body = RequestBody::new(1 << 40, closing.flatten().boxed());
        client(LONG)
            .send_once(Request::put(url).body(body).unwrap())
            .await
    }

    // Other systems may discard the bytes that arrived just before a reset.
    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn relay_187_a_refusal_is_read_even_if_writing_the_request_fails() {
        let answer = "HTTP/1.1 403 Forbidden\r\nContent-Length: 6\r\n\r\ndenied";
        let response = put_to_closing_server(answer).await.unwrap();
        assert_eq!(response.status(), 403);
        assert_eq!(response.into_body().read_all(6).await.unwrap(), "denied");
    }

    #[tokio::test]
    async fn relay_186_a_connection_that_closes_without_a_response_does_not_stall() {
        let error = put_to_closing_server("").await.err().unwrap();
        assert!(matches!(error, HttpError::Broken(_)), "{error}");
    }
}
