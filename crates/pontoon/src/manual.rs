//! Makes the manual pages and shell completions from the same table as `pontoon --help`.

use std::io;

use clap::Command;
use clap_complete::Shell;
use install::host::Manual;

const COMPLETIONS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions/pontoon"),
    (Shell::Zsh, "zsh/site-functions/_pontoon"),
    (Shell::Fish, "fish/vendor_completions.d/pontoon.fish"),
];

pub fn files(command: Command) -> io::Result<Manual> {
    let mut files = Manual::new();
    for (shell, path) in COMPLETIONS {
        let mut text = Vec::new();
        clap_complete::generate(shell, &mut command.clone(), "pontoon", &mut text);
        files.push((path.into(), text));
    }
    // Each command `help` would get a page for every other command.
    let mut command = command.disable_help_subcommand(true);
    command.build();
    add_pages(&command, &mut files)?;
    Ok(files)
}

fn add_pages(command: &Command, files: &mut Manual) -> io::Result<()> {
    let page = clap_mangen::Man::new(command.clone());
    let mut text = Vec::new();
    page.render(&mut text)?;
    files.push((format!("man/man1/{}", page.get_filename()), text));
    for subcommand in command.get_subcommands().filter(|c| !c.is_hide_set()) {
        add_pages(subcommand, files)?;
    }
    Ok(())
}
