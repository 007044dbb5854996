//! Measures how fast an app opens its store, and how much memory it needs: `footprint STORE [CORPUS]`. With a file of JSON lines, it
//! stores those events first. Linux only.

use std::{
    env,
    error::Error,
    fs::{self, File},
    io::{BufRead as _, BufReader},
    sync::Arc,
    time::Instant,
};

use esker_events::{Event, EventFields as _, Filter, Keys};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let store = env::args().nth(1).ok_or("usage: footprint STORE [CORPUS]")?;
    let began = Instant::now();
    let events = esker_events::open(&store).await?;
    println!("opened after {:.1?}", began.elapsed());

    if let Some(corpus) = env::args().nth(2) {
        let mut lines = BufReader::new(File::open(corpus)?).lines().peekable();
        while lines.peek().is_some() {
            let batch = lines
                .by_ref()
                .take(100)
                .map(|line| Ok(Arc::new(Event::parse(line?.as_bytes())?)));
            events
                .store()
                .insert_batch(batch.collect::<Result<_, Box<dyn Error>>>()?)
                .await;
        }
    }

    let notes = Filter::default().kinds([1]).limit(200);
    let newest = events.query([notes.clone()]).await?;
    let feed = events
        .live([notes.clone().authors(newest.iter().map(Event::pubkey))])
        .await?;
    println!(
        "a live feed of {} notes after {:.1?}",
        feed.events().len(),
        began.elapsed()
    );

    // Somebody scrolls through 20,000 notes with their reactions, and writes now and then.
    let mut page = newest;
    for _ in 0..100 {
        let Some(until) = page.last().map(Event::created_at) else {
            break;
        };
        events
            .query([Filter::default().tag('e', page.iter().map(|note| note.id().to_string()))])
            .await?;
        events
            .insert(Keys::from_seed(1).sign(7, until, &[] as &[Vec<&str>], "+"))
            .await?;
        page = events.query([notes.clone().until(until - 1)]).await?;
    }

    println!("{} events", events.count([Filter::default()]).await?);
    for line in fs::read_to_string("/proc/self/status")?
        .lines()
        .filter(|line| line.starts_with("VmHWM") || line.starts_with("Threads"))
    {
        println!("{line}");
    }
    events.close().await;
    Ok(())
}
