//! `guide-examples NAME` runs one of the programs that `build.rs` makes of the guides to jobs.

mod scaffold;

#[deny(unused, reason = "a function that an example only defines would not run")]
#[allow(clippy::all, clippy::pedantic, reason = "the code is generated")]
mod examples {
    include!(concat!(env!("OUT_DIR"), "/examples.rs"));
}

type Outcome = Result<(), Box<dyn std::error::Error>>;

fn main() -> Outcome {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let (_, run) = examples::PROGRAMS
        .iter()
        .find(|(name, _)| *name == wanted)
        .ok_or_else(|| format!("the guides have no program named {wanted:?}"))?;
    run()
}
