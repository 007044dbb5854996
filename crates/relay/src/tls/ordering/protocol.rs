//! The steps of one ACME order for a TLS certificate (RFC 8555, section 7.4).
//!
//! Each step first stores what is needed to resume it, and the order's status at the authority decides the next
//! step (RELAY-191).

use std::time::Duration;

use instant_acme::{
    Account, AuthorizationStatus, CertificateIdentifier, ChallengeStatus, ChallengeType, Error, Identifier,
    NewAccount, NewOrder, Order, OrderStatus, RetryPolicy,
};
use rcgen::{CertificateParams, DistinguishedName, KeyPair};

use super::{OrderClient, transport::Transport};
use crate::tls::{
    certificate::Certificate,
    failure::{FailureCause, OrderFailure},
    rate_limits::{ACCOUNTS, ORDERS},
    state::Challenge,
};

/// How the relay polls for the next status of an order.
const POLLING: RetryPolicy = RetryPolicy::new().backoff(1.5).timeout(Duration::from_secs(100));

/// The end of an order.
pub(super) enum OrderOutcome {
    Issued(Certificate),
    /// The order is closed, and only a new one can succeed.
    Closed(OrderFailure),
}

impl OrderClient {
    /// Takes the stored order, or a new one, to its end. After an error, another call resumes it.
    pub(super) async fn advance(
        &mut self,
        current: Option<&Certificate>,
    ) -> Result<OrderOutcome, OrderFailure> {
        let account = self.account().await?;
        let opened = match self.entry.order_url() {
            Some(url) => account.order(url).await.map_err(OrderFailure::from),
            None => self.new_order(&account, current).await,
        };
        let mut order = match opened {
            Ok(order) => order,
            Err(failure) if failure.cause == FailureCause::RejectedAccount => {
                // The next attempt creates a new account.
                self.entry.account = None;
                return Ok(self.close(failure));
            }
            // An order has a key once its signing request may have been sent. One 404 is not enough to give up
            // such an order, because its certificate may have been issued.
            Err(failure) if failure.cause == FailureCause::NotFound && self.entry.order_key().is_none() => {
                return Ok(self.close(failure));
            }
            Err(failure) => return Err(failure),
        };

        let completed = self.complete(&mut order).await;
        if order.state().status != OrderStatus::Invalid {
            return completed;
        }

        let mut failure = rejection(&mut order).await?;
        // An order has a key only after its challenge has passed, and `note_rejection` then clears the challenge. So if
        // a challenge remains, it is the cause of the rejection.
        self.entry.note_rejection();
        if self.entry.challenge.is_some() {
            failure.message = format!("{} failed: {failure}", self.challenge_name());
        }
        Ok(self.close(failure))
    }

    /// Drops the stored order, and counts its failure against the rate limits.
    fn close(&mut self, failure: OrderFailure) -> OrderOutcome {
        let now = self.sync_with_clock();
        self.entry.close_order(now);
        OrderOutcome::Closed(failure)
    }

    /// Returns the stored account, or creates one.
    pub(super) async fn account(&mut self) -> Result<Account, OrderFailure> {
        let builder = Account::builder_with_http(Box::new(Transport(self.client.clone())));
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

        let now = self.sync_with_clock();
        // The request is counted before it is sent, so that a crash cannot hide it. It is refunded if it
        // certainly had no effect.
        self.entry.usage.spend(&ACCOUNTS, 1, now);
        self.save().await?;
        let created = builder.create(&new, self.authority.directory.clone(), None).await;
        let (account, credentials) = created.map_err(OrderFailure::from).inspect_err(|failure| {
            if !failure.is_outcome_unknown {
                self.entry.usage.refund(&ACCOUNTS);
            }
        })?;

        self.entry.account = Some(serde_json::to_value(credentials).map_err(Error::Json)?);
        self.save().await?;
        Ok(account)
    }

    /// Places an order, and stores its URL.
    async fn new_order(
        &mut self,
        account: &Account,
        current: Option<&Certificate>,
    ) -> Result<Order, OrderFailure> {
        let now = self.sync_with_clock();
        self.entry.usage.spend(&ORDERS, 1, now);
        self.save().await?;

        let names = [Identifier::Dns(self.identity.url.host())];
        // A renewal that names its predecessor counts against no limit. If the authority refuses it, a plain order
        // follows.
        let predecessor = current
            .filter(|_| self.entry.names_predecessor())
            .and_then(|current| CertificateIdentifier::try_from(&current.leaf).ok());
        let renewal = match predecessor {
            Some(id) => Some(
                account
                    .new_order(&NewOrder::new(&names).replaces(id))
                    .await
                    .map_err(OrderFailure::from),
            ),
            None => None,
        };
        let order = match renewal {
            Some(Ok(order)) => order,
            Some(Err(failure)) if failure.cause.is_transient() => return Err(failure),
            _ => account.new_order(&NewOrder::new(&names)).await?,
        };

        self.entry.open_order(order.url().to_owned(), now);
        self.save().await?;
        Ok(order)
    }

    /// Runs the remaining steps. It fails if the order is invalid.
    async fn complete(&mut self, order: &mut Order) -> Result<OrderOutcome, OrderFailure> {
        if order.state().status == OrderStatus::Pending {
            if !self.answer_challenge(order).await? {
                let message = format!("the authority does not offer {}", self.challenge_name());
                self.entry.prefers_http = !self.entry.prefers_http;
                return Ok(self.close(OrderFailure::new(FailureCause::Other, message)));
            }
            order.poll_ready(&POLLING).await?;
        }

        if order.state().status == OrderStatus::Ready {
            // The order key is stored before the request is sent, because the certificate is useless without it.
            let request = self.signing_request()?;
            self.save().await?;
            order.finalize_csr(&request).await?;
        }

        let chain = match order.certificate().await? {
            Some(chain) => chain,
            None => order.poll_certificate(&POLLING).await?,
        };
        let key = self.entry.order_key().unwrap_or_default();
        Certificate::parse(&format!("{chain}\n{key}"))
            .map(OrderOutcome::Issued)
            .map_err(|why| {
                OrderFailure::new(
                    FailureCause::Other,
                    format!("the issued certificate is unusable: {why}"),
                )
            })
    }

    fn challenge_type(&self) -> ChallengeType {
        if self.uses_http() {
            ChallengeType::Http01
        } else {
            ChallengeType::TlsAlpn01
        }
    }

    fn challenge_name(&self) -> &'static str {
        if self.uses_http() {
            "HTTP-01"
        } else {
            "TLS-ALPN-01"
        }
    }

    /// Stores the answer to the challenge, so that every node can serve it, and asks the authority to check it.
    /// Returns `false` if the authority does not offer this type of challenge.
    async fn answer_challenge(&mut self, order: &mut Order) -> Result<bool, OrderFailure> {
        let mut authorizations = order.authorizations();
        let Some(mut authorization) = authorizations.next().await.transpose()? else {
            return Ok(false);
        };
        if authorization.status != AuthorizationStatus::Pending {
            return Ok(true);
        }
        let Some(mut challenge) = authorization.challenge(self.challenge_type()) else {
            return Ok(false);
        };

        self.entry.challenge = Some(Challenge {
            token: challenge.token.clone(),
            key_authorization: challenge.key_authorization().as_str().to_owned(),
        });
        self.save().await?;
        if challenge.status == ChallengeStatus::Pending {
            challenge.set_ready().await?;
        }
        Ok(true)
    }

    /// Creates the certificate signing request. An order keeps its first key, because an earlier request may
    /// still reach the authority.
    fn signing_request(&mut self) -> Result<Vec<u8>, rcgen::Error> {
        if self.entry.order_key().is_none() {
            let now = self.sync_with_clock();
            self.entry
                .set_order_key(KeyPair::generate()?.serialize_pem(), now);
        }
        let key = KeyPair::from_pem(self.entry.order_key().unwrap_or_default())?;
        let mut parameters = CertificateParams::new([self.identity.url.host()])?;
        parameters.distinguished_name = DistinguishedName::new();
        Ok(parameters.serialize_request(&key)?.der().to_vec())
    }
}

/// Returns the reason why an order is invalid, or an error if the authority cannot be asked at the moment.
async fn rejection(order: &mut Order) -> Result<OrderFailure, OrderFailure> {
    let problem = match failed_challenge(order).await {
        Err(failure) if failure.cause.is_transient() => return Err(failure),
        found => found.ok().flatten(),
    };
    Ok(problem
        .or_else(|| order.state().error.as_ref().map(OrderFailure::of_request))
        .unwrap_or_else(|| OrderFailure::new(FailureCause::Other, "the order has expired or was refused")))
}

/// Returns the error that the authority reports for the order's challenge, if there is one.
async fn failed_challenge(order: &mut Order) -> Result<Option<OrderFailure>, OrderFailure> {
    let mut authorizations = order.authorizations();
    let Some(authorization) = authorizations.next().await.transpose()? else {
        return Ok(None);
    };
    let problem = authorization
        .challenges
        .iter()
        .find_map(|challenge| challenge.error.as_ref());
    Ok(problem.map(OrderFailure::of_challenge))
}
