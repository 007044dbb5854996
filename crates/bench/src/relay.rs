//! The relay that a benchmark measures.
//!
//! It is either at a URL that the user names, or a child process that runs this program's `serve`
//! command. Processor time and memory are known only for the child.

use std::{env, path::PathBuf, process::Stdio, time::Duration};

use anyhow::{Context as _, bail};
use esker_support::progress;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
};

pub(crate) use crate::system::Usage;
use crate::{Program, system};

/// The options of every measurement of a relay.
#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// The relay to measure [default: this program, started for the measurement]
    #[arg(long, value_name = "ws://…")]
    pub(crate) url: Option<String>,
    /// Write the figures to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub(crate) out: Option<PathBuf>,
}

/// The measured relay.
pub(crate) struct Relay {
    pub(crate) url: String,
    /// `None` for a relay that the user has named by its URL.
    started: Option<RelayProcess>,
}

/// A relay that this program has started.
struct RelayProcess {
    process: Child,
    /// The URL or path of its store.
    store: String,
    /// The configuration keys that the benchmark sets, each as `key=value`.
    settings: Vec<String>,
    // Deleted with this value.
    _folder: Option<tempfile::TempDir>,
}

impl Relay {
    /// Uses the relay of the URL, or starts this program with `settings`. The user's settings override those. A new store
    /// first gets the events of `corpus`; a store that the user names stays as it is.
    pub(crate) async fn start(
        program: &dyn Program,
        target: &Target,
        settings: &[String],
        corpus: Option<&PathBuf>,
    ) -> anyhow::Result<Self> {
        if let Some(url) = &target.url {
            return Ok(Self {
                url: url.clone(),
                started: None,
            });
        }

        let (store, folder) = choose_store(program)?;
        // Only a new store has a temporary folder.
        if let (Some(corpus), Some(_)) = (corpus, &folder) {
            load(program, &store, corpus).await?;
        }
        Self::serve(program, store, settings.to_vec(), folder).await
    }

    /// Starts another relay on the store of this one.
    pub(crate) async fn beside(&self, program: &dyn Program) -> anyhow::Result<Self> {
        let RelayProcess { store, settings, .. } = self.started.as_ref().context("the relay is not ours")?;
        Self::serve(program, store.clone(), settings.clone(), None).await
    }

    /// Starts `esker serve` on a free port, and reads its URL from the first line of its output.
    async fn serve(
        program: &dyn Program,
        store: String,
        settings: Vec<String>,
        folder: Option<tempfile::TempDir>,
    ) -> anyhow::Result<Self> {
        let mut command = command(program)?;
        command.args([
            "serve",
            "--listen",
            "127.0.0.1:0",
            "--store",
            &store,
            "--set",
            "log.level=warn",
        ]);
        for setting in &settings {
            command.args(["--set", setting]);
        }
        add_user_settings(&mut command, program);

        let mut process = command
            .stdout(Stdio::piped())
            .spawn()
            .context("cannot start the relay")?;
        let output = process.stdout.take().expect("it is piped");
        let line = BufReader::new(output).lines().next_line().await?;
        let Some(url) = line
            .as_deref()
            .and_then(|line| line.strip_prefix("listening on "))
        else {
            bail!("the relay did not start: {}", process.wait().await?);
        };

        Ok(Self {
            url: url.to_owned(),
            started: Some(RelayProcess {
                process,
                store,
                settings,
                _folder: folder,
            }),
        })
    }

    /// Runs a command of this program on the relay's store, and returns its JSON.
    pub(crate) async fn command(
        &self,
        program: &dyn Program,
        args: &[&str],
    ) -> anyhow::Result<serde_json::Value> {
        let RelayProcess { store, .. } = self.started.as_ref().context("the relay is not ours")?;
        let mut command = command(program)?;
        add_user_settings(command.args(args).args(["--json", "--store", store]), program);

        let output = command.output().await.context("cannot start a command")?;
        if !output.status.success() {
            bail!(
                "`{}` failed: {}",
                args[0],
                String::from_utf8_lossy(&output.stderr).trim()
            );
        }
        Ok(serde_json::from_slice(&output.stdout)?)
    }

    /// The process id of a relay that this program started.
    pub(crate) fn process(&self) -> Option<u32> {
        self.started.as_ref()?.process.id()
    }

    /// The resources used so far. `None` for a relay of a URL, and on systems without `/proc`.
    pub(crate) fn usage(&self) -> Option<Usage> {
        Usage::of(self.process()?)
    }

    /// The processor time since an earlier [`Self::usage`], in microseconds.
    pub(crate) fn cpu_us_since(&self, before: Option<Usage>) -> Option<u64> {
        Some(self.usage()?.cpu_us - before?.cpu_us)
    }

    /// The number of files that the relay has open, sockets included.
    pub(crate) fn files(&self) -> usize {
        self.process().map_or(0, system::open_files)
    }

    /// Kills a relay that this program started.
    pub(crate) async fn kill(self) -> anyhow::Result<()> {
        if let Some(mut started) = self.started {
            started.process.kill().await?;
        }
        Ok(())
    }

    /// Returns `true` if this program started the relay.
    pub(crate) fn is_own(&self) -> bool {
        self.started.is_some()
    }

    /// Asks a relay that this program started to end.
    pub(crate) fn terminate(&self) -> anyhow::Result<()> {
        Ok(self.process().map_or(Ok(()), system::terminate)?)
    }

    /// Stops a relay that this program started.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.terminate()?;
        self.ended().await
    }

    /// Waits until a relay that was asked to end has ended, and kills it if it takes too long.
    pub(crate) async fn ended(self) -> anyhow::Result<()> {
        let Some(mut started) = self.started else {
            return Ok(());
        };
        if tokio::time::timeout(Duration::from_secs(15), started.process.wait())
            .await
            .is_err()
        {
            started.process.kill().await?;
        }
        Ok(())
    }
}

/// The store that the user names, or a new SQLite file with its temporary folder.
pub(crate) fn choose_store(program: &dyn Program) -> anyhow::Result<(String, Option<tempfile::TempDir>)> {
    if let Some(store) = program.chosen_store() {
        return Ok((store.to_owned(), None));
    }
    let folder = tempfile::tempdir().context("cannot make a temporary folder")?;
    Ok((folder.path().join("bench.db").display().to_string(), Some(folder)))
}

/// A command that runs this program with the same configuration file.
pub(crate) fn command(program: &dyn Program) -> anyhow::Result<Command> {
    let mut command = Command::new(env::current_exe().context("cannot find the path of this program")?);
    command.kill_on_drop(true).stdin(Stdio::null());
    if let Some(file) = program.config_file() {
        command.arg("--config").arg(file);
    }
    Ok(command)
}

/// Passes the settings of the user's flags on, except the store.
pub(crate) fn add_user_settings(command: &mut Command, program: &dyn Program) {
    for setting in program.set_by_flags() {
        if !setting.starts_with("store=") {
            command.args(["--set", &setting]);
        }
    }
}

/// Imports a corpus into a new store, without signature checks to save time.
async fn load(program: &dyn Program, store: &str, corpus: &PathBuf) -> anyhow::Result<()> {
    let bar = progress::count(None, program.json());
    bar.set_message("loading the corpus");
    let mut command = command(program)?;
    command
        .args(["import", "--no-verify", "--json", "--store", store])
        .arg(corpus)
        .stdout(Stdio::null());
    let status = command.status().await.context("cannot start the import")?;
    bar.finish_and_clear();
    anyhow::ensure!(status.success(), "cannot import the corpus: {status}");
    Ok(())
}
