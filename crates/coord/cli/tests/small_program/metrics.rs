//! The metrics that `queue work` serves (CJ-49).

use std::{
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::TcpStream,
};

use esker_coord::NewJob;
use esker_testing::poll_while;
use rustix::process::{Pid, Signal, kill_process};

use super::{connect, new_store, start, words};

fn fetch_metrics(address: &str) -> String {
    let mut connection = TcpStream::connect(address).unwrap();
    connection.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut response = String::new();
    connection.read_to_string(&mut response).unwrap();
    response
}

/// The same run shows that the command isolates nothing (CJ-21), and logs its grace period (CJ-36).
#[tokio::test]
async fn cj_49_queue_work_serves_the_metrics_of_its_jobs() {
    let (folder, store) = new_store().await;
    let queue = store.inspected_queue("q").unwrap();
    queue.enqueue(NewJob::new("true").max_attempts(2)).await.unwrap();
    queue.claim_one("dies").await.unwrap().unwrap();
    let expire_claim = "UPDATE esker_jobs SET claim_expires_at = 1";
    connect(&folder).execute_batch(expire_claim).unwrap();
    queue.enqueue("touch begun; exec sleep 600").await.unwrap();

    let mut worker = start(
        &folder,
        &words("queue work q --drain 0 --metrics 127.0.0.1:0 --exec sh"),
    );
    let mut errors = BufReader::new(worker.stderr.take().unwrap()).lines();
    let first_line = errors.next().unwrap().unwrap();
    let address = first_line.split('/').nth(2).unwrap();
    poll_while!(!folder.path().join("begun").exists());
    let metrics = fetch_metrics(address);

    kill_process(Pid::from_child(&worker), Signal::TERM).unwrap();
    let log: String = errors.map(Result::unwrap).collect();
    assert!(worker.wait().unwrap().success());

    for sample in [
        r#"esker_jobs_total{queue="q",result="done"} 1"#,
        r#"esker_job_seconds_count{queue="q"} 1"#,
        r#"esker_job_wait_seconds_count{queue="q"} 1"#,
    ] {
        assert!(metrics.contains(sample), "{metrics}");
    }
    assert!(
        log.contains("grace=20s") && !log.contains("follows a crash"),
        "{log}"
    );
}
