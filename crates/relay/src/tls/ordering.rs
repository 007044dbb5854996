//! The leader's orders of certificates (RFC 8555, RELAY-132, 133).

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use esker_db_api::{Backoff, BoxFuture, Clock};
use esker_external::internal::{Connector, send};
use http_body_util::{BodyExt as _, Full};
use hyper::{Request, StatusCode};
use instant_acme::{
    Account, AuthorizationStatus, BodyWrapper, BytesResponse, CertificateIdentifier, ChallengeType, Error,
    HttpClient, Identifier, NewAccount, NewOrder, Order, OrderStatus, Problem, RetryPolicy,
};
use tokio::time::{Instant, sleep, timeout};

use super::{
    Authority, Identity, LOOK,
    certificate::Certificate,
    state::{Challenge, Entry},
};
use crate::{http::response::retry_after, node::Node, services::ServiceError, text::excerpt};

/// The time for one request, and the most bytes of its answer.
const PATIENCE: Duration = Duration::from_secs(30);
const ANSWER_MAX: usize = 1 << 20;

const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(100));

/// The bounds of the time between two questions about the renewal.
const ASK_SOONEST: Duration = Duration::from_mins(1);
const ASK_LATEST: Duration = Duration::from_hours(6);

/// The most seconds for which an authority can put the relay off.
const LONGEST_WAIT: i64 = 8 * 86_400;

type Result<T> = std::result::Result<T, ServiceError>;

struct Orders {
    node: Arc<Node>,
    identity: Arc<Identity>,
    authority: Authority,
    client: Client,
    key: String,
    entry: Entry,
}

/// Keeps the certificate valid, without end.
pub(super) async fn run(node: Arc<Node>, identity: Arc<Identity>, authority: Authority) -> Result<()> {
    let mut orders = Orders {
        key: identity.key(&authority),
        client: Client {
            connector: authority.connector.clone(),
            wait: Arc::default(),
        },
        entry: Entry::default(),
        node,
        identity,
        authority,
    };
    let mut ask_at = Instant::now();
    loop {
        orders.entry = Entry::load(&orders.node, &orders.key).await?;
        let present = orders
            .entry
            .pem
            .as_deref()
            .and_then(|pem| Certificate::parse(pem).ok());
        if present.is_none() {
            orders.entry.forget_certificate();
        }
        let was_interrupted = orders.entry.note_interruption();
        if orders.entry.follow_clock(orders.node.clock.now()) || was_interrupted {
            orders.save().await?;
        }
        let left = orders.entry.due_at() - orders.node.clock.now();
        if left <= 0 {
            orders.attempt(present.as_ref()).await?;
            ask_at = Instant::now();
        } else if let Some(present) = present.filter(|_| ask_at <= Instant::now()) {
            let pause = orders.ask_about_renewal(&present).await.unwrap_or_else(|error| {
                tracing::debug!(%error, "the authority has not said when to renew");
                ASK_LATEST
            });
            ask_at = Instant::now() + pause.clamp(ASK_SOONEST, ASK_LATEST);
        } else {
            sleep(Duration::from_secs(left.min(LOOK).unsigned_abs())).await;
        }
    }
}

impl Orders {
    async fn save(&mut self) -> Result<()> {
        Ok(self.entry.save(&self.node, &self.key).await?)
    }

    /// Returns the time after which the authority wants to be asked again.
    async fn ask_about_renewal(&mut self, present: &Certificate) -> Result<Duration> {
        let id = CertificateIdentifier::try_from(&present.leaf)?;
        let (info, pause) = self.account().await?.renewal_info(&id).await?;
        let window = [info.suggested_window.start, info.suggested_window.end];
        let latest = present.not_after - (present.not_after - present.not_before) / 10;
        let [start, end] = window.map(|time| time.unix_timestamp().min(latest));
        if self.entry.renew_within(start, end) {
            self.save().await?;
        }
        Ok(pause)
    }

    /// Orders a certificate, and stores the result.
    async fn attempt(&mut self, present: Option<&Certificate>) -> Result<()> {
        self.entry.begin_attempt(self.node.clock.now());
        self.save().await?;
        self.client.wait.store(0, Relaxed);
        let ordered = Box::pin(self.order(present)).await;
        let now = self.node.clock.now();
        match ordered {
            Ok(new) => {
                self.entry
                    .succeed(new.pem.clone(), new.not_after - new.not_before, now);
                self.identity.take(&new.pem)?;
            }
            Err(error) => {
                self.entry.postpone(now + self.client.wait.load(Relaxed));
                if matches!(error.downcast_ref::<Error>(), Some(Error::Api(problem)) if is_account_gone(problem))
                {
                    self.entry.account = None;
                }
                let error = excerpt(&error.to_string().replace(char::is_control, " "), 400);
                let next = crate::text::duration((self.entry.due_at() - now).max(0));
                tracing::error!(error, "cannot get a certificate; trying again in {next}");
                (self.entry.error, self.entry.challenge) = (Some(error), None);
            }
        }
        // A new certificate must not be lost to an outage.
        let mut backoff = Backoff::default();
        while let Err(error) = self.save().await {
            tracing::warn!(%error, "cannot store the result of ordering a certificate; retrying");
            backoff.wait().await;
        }
        self.identity.update(&self.node).await
    }

    async fn account(&mut self) -> Result<Account> {
        let builder = Account::builder_with_http(Box::new(self.client.clone()));
        let stored = self.entry.account.as_ref().map(serde_json::Value::to_string);
        if let Some(credentials) = stored.and_then(|json| serde_json::from_str(&json).ok()) {
            return Ok(builder.from_credentials(credentials).await?);
        }
        let contact = self
            .authority
            .email
            .as_ref()
            .map(|email| format!("mailto:{email}"));
        let new = NewAccount {
            contact: &Vec::from_iter(contact.as_deref()),
            terms_of_service_agreed: true,
            only_return_existing: false,
        };
        let (account, credentials) = builder
            .create(&new, self.authority.directory.clone(), None)
            .await?;
        self.entry.account = Some(serde_json::to_value(credentials)?);
        self.save().await?;
        Ok(account)
    }

    async fn order(&mut self, present: Option<&Certificate>) -> Result<Certificate> {
        let (account, names) = (self.account().await?, [Identifier::Dns(self.identity.url.host())]);
        // A renewal that names its predecessor counts against no limit. An authority may refuse that.
        let predecessor = present.and_then(|present| CertificateIdentifier::try_from(&present.leaf).ok());
        let renewal = match predecessor {
            Some(id) => Some(account.new_order(&NewOrder::new(&names).replaces(id)).await),
            None => None,
        };
        let mut order = match renewal {
            Some(renewal) if renewal.is_ok() || self.client.wait.load(Relaxed) > 0 => renewal?,
            _ => account.new_order(&NewOrder::new(&names)).await?,
        };
        self.validate(&mut order).await?;
        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLLING).await?;
        Ok(Certificate::parse(&format!("{chain}\n{key}"))?)
    }

    /// Proves that the relay has its host. After a failure, the other kind of challenge gets a turn.
    async fn validate(&mut self, order: &mut Order) -> Result<()> {
        let by_http = self.authority.has_http_port && self.entry.validations % 2 == 1;
        let kind = if by_http {
            ChallengeType::Http01
        } else {
            ChallengeType::TlsAlpn01
        };
        self.entry.begin_validation(self.node.clock.now());
        let mut all = order.authorizations();
        let mut authorization = all.next().await.ok_or("the order has no authorisation")??;
        let is_pending = authorization.status == AuthorizationStatus::Pending;
        let mut challenge = is_pending
            .then(|| {
                authorization
                    .challenge(kind)
                    .ok_or("the authority offers no such challenge")
            })
            .transpose()?;
        self.entry.challenge = challenge.as_ref().map(|challenge| Challenge {
            token: challenge.token.clone(),
            answer: challenge.key_authorization().as_str().to_owned(),
        });
        self.save().await?;
        if let Some(challenge) = &mut challenge {
            challenge.set_ready().await?;
        }
        if order.poll_ready(&POLLING).await? == OrderStatus::Ready {
            return Ok(());
        }
        let mut all = order.authorizations();
        let mut authorization = all.next().await.ok_or("the order has no authorisation")??;
        let challenges = &authorization.refresh().await?.challenges;
        let problem = challenges.iter().find_map(|challenge| challenge.error.clone());
        Err(problem.map_or_else(|| "the authority has refused the order".into(), Into::into))
    }
}

/// A closed account has the same problem type as a failed challenge, so only the authority's words tell them apart.
fn is_account_gone(problem: &Problem) -> bool {
    let detail = problem.detail.as_deref().unwrap_or_default();
    problem.r#type.as_deref() == Some("urn:ietf:params:acme:error:accountDoesNotExist")
        || detail.contains("deactivated")
}

/// Sends requests through the relay's connector.
#[derive(Clone)]
struct Client {
    connector: Connector,
    /// The seconds for which a busy authority has asked to be left alone.
    wait: Arc<AtomicI64>,
}

impl HttpClient for Client {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, std::result::Result<BytesResponse, Error>> {
        let Self { connector, wait } = self.clone();
        let exchange = async move {
            let (head, body) = request.into_parts();
            let request = Request::from_parts(head, body.collect().await?.to_bytes().to_vec());
            let connection = connector.connect(&request.uri().to_string()).await;
            let connection = connection.map_err(|error| format!("cannot reach the authority: {error}"))?;
            let response = send(connection, request, Some(ANSWER_MAX)).await?;
            let status = response.status();
            if status == StatusCode::TOO_MANY_REQUESTS || status.is_server_error() {
                let asked = retry_after(response.headers(), Clock::system().now(), LONGEST_WAIT);
                wait.store(asked.unwrap_or(1), Relaxed);
                if serde_json::from_slice::<serde_json::Value>(response.body()).is_err() {
                    return Err(format!("the authority answers {status}").into());
                }
            }
            Result::Ok(BytesResponse::from(response.map(Full::new)))
        };
        Box::pin(async move {
            let response = timeout(PATIENCE, exchange).await;
            response
                .unwrap_or_else(|_| Err("the authority does not answer".into()))
                .map_err(Error::Other)
        })
    }
}
