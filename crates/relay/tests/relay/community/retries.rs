//! An operator ends the wait of a hook or of a mirror (RELAY-268).

use base64::{Engine as _, engine::general_purpose::STANDARD};
use esker_nostr::Filter;
use esker_relay::{Direction, Hook, Mirror};
use tokio::net::TcpListener;

use super::{
    browser::{Browser, form_of, has},
    hooks::serve_with,
    nodes::{Engine, Nodes},
};
use crate::support::{TestRelay, id};

on_every_engine! {
    relay_268_run_now_sends_a_job_that_a_retry_after_holds_back,
    relay_268_neither_a_working_mirror_nor_an_unknown_one_is_offered_a_restart,
}

async fn relay_268_run_now_sends_a_job_that_a_retry_after_holds_back(engine: Engine) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}/", listener.local_addr().unwrap());
    let secret = format!("whsec_{}", STANDARD.encode([9; 32]));
    let hook = Hook::web("web", Filter::default(), &url, &secret);
    let mut nodes = Nodes::start(engine, move |builder| builder.hook(hook.clone())).await;
    let browser = Browser::local(&nodes).await;
    nodes.stop(1).await;
    let relay = nodes.relay(0);
    let event = nodes.person(0, 1).await.does(1, &[]).await;
    serve_with(&listener, 429, "retry-after: 3600").await;

    browser.sees(relay, "/work", "web retrying").await;
    browser.sees(relay, "", "Warning hooks: web is retrying").await;

    let page = "/work?queue=hook.web&job=1";
    let form = form_of(&browser.html(relay, page).await, "Run now");
    has(
        &browser
            .submit(relay, page, &format!("{form}&action=run_now"))
            .await,
        &["Ended the wait of job 1."],
    );
    let (_, headers, _) = serve_with(&listener, 200, "x-note: fine").await;
    assert_eq!(headers["webhook-id"], id(&event));
    browser
        .sees(relay, &format!("{page}&notice=0"), "Job 1 has finished")
        .await;
    browser.sees(relay, "", "no job is dead").await;

    // The pause has ended for later jobs too.
    let later = nodes.person(0, 1).await.does(1, &[]).await;
    let (_, headers, _) = serve_with(&listener, 200, "x-note: fine").await;
    assert_eq!(headers["webhook-id"], id(&later));
}

async fn relay_268_neither_a_working_mirror_nor_an_unknown_one_is_offered_a_restart(engine: Engine) {
    let other = TestRelay::start();
    let url = format!("ws://{}", other.address);
    let mirror = Mirror::new(url, Direction::Down, Filter::default());
    let nodes = Nodes::start(engine, move |builder| builder.mirror(mirror.clone())).await;
    let relay = nodes.relay(0);
    let browser = Browser::local(&nodes).await;

    let page = browser
        .sees(relay, "/work", "working downloads events; up to date")
        .await;
    assert!(!page.contains("Retry now"), "{page}");
    has(
        &browser.submit(relay, "/work", "restart=nothing").await,
        &["the relay has no such mirror"],
    );
}
