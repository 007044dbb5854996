//! Lets hyper's pool open its connections with a `Connector`.

use std::{
    task::{Context, Poll},
    time::Duration,
};

use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper_util::{
    client::legacy::connect::{Connected, Connection},
    rt::TokioIo,
};
use tokio::time::timeout;
use tokio_io_timeout::TimeoutWriter;
use tower_service::Service;

use super::HttpError;
use crate::{
    connector::{Connector, Stream},
    early_response::EarlyResponseStream,
};

/// Opens connections, and limits the time for connecting and for each write.
///
/// A timeout around the request would not be enough. The pool connects and flushes in tasks of its own, which would keep
/// the socket and the request's body for as long as the server does not read.
#[derive(Clone)]
pub(super) struct Transport {
    pub(super) connector: Connector,
    pub(super) stall_timeout: Duration,
}

impl Service<Uri> for Transport {
    type Response = TokioIo<Box<dyn Stream>>;
    type Error = HttpError;
    type Future = BoxFuture<'static, Result<Self::Response, HttpError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), HttpError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, server: Uri) -> Self::Future {
        let Self {
            connector,
            stall_timeout,
        } = self.clone();
        Box::pin(async move {
            let connection = timeout(stall_timeout, connector.connect(&server.to_string()))
                .await
                .map_err(|_| HttpError::Stalled)?
                .map_err(HttpError::Connect)?;
            let mut writer = TimeoutWriter::new(EarlyResponseStream(connection.stream));
            writer.set_timeout(Some(stall_timeout));
            let stream: Box<dyn Stream> = Box::new(Box::pin(writer));
            Ok(TokioIo::new(stream))
        })
    }
}

impl Connection for Box<dyn Stream + '_> {
    fn connected(&self) -> Connected {
        Connected::new()
    }
}
