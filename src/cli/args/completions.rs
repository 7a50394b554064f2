//! The options of `taskrunner completions`.

use clap_complete::Shell;

#[derive(clap::Args)]
pub(crate) struct CompletionsOptions {
    /// The shell that will load the script
    pub(crate) shell: Shell,
}

pub(super) const NOTES: &str = "\
Add the line for your shell to its startup file:
  source <(taskrunner completions bash)
  source <(taskrunner completions zsh)    # after compinit
  taskrunner completions fish | source";
