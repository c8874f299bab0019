//! Lists the commands in `quipu --help` by task. Clap itself has only one heading for all subcommands.

use clap::Command;

/// Each heading with its commands, the everyday ones first. The manual's reference has a page for each.
pub(super) const GROUPS: [(&str, &[&str]); 7] = [
    ("Everyday commands", &["get", "scan", "history", "tx", "watch", "block", "network"]),
    ("Application commands", &["asset", "owner", "rules", "private", "gateway", "mirror"]),
    ("Audit commands", &["verify", "receipt", "proof", "export", "audit", "witness", "evidence"]),
    ("Governance commands", &["key", "genesis", "member", "namespace", "organisation", "node", "parameter", "request"]),
    ("Operator commands", &["top", "doctor", "backup", "archive", "import", "bench"]),
    ("Cross-ledger commands", &["link", "intent", "relay", "shard"]),
    ("Help commands", &["completions", "man", "help"]),
];

/// Returns `root` with the groups in its help. Clap renders each group as the help of a command that has nothing else.
/// The result hides its subcommands, so it is of no use for completions or man pages.
pub(super) fn with_grouped_help(mut root: Command) -> Command {
    root.build();
    let blank = || {
        let command = Command::new("quipu").max_term_width(100).help_template("{all-args}");
        command.disable_help_flag(true).disable_help_subcommand(true)
    };
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        let commands = names.iter().filter_map(|name| root.find_subcommand(name)).enumerate();
        let commands = commands.map(|(order, command)| command.clone().display_order(order));
        let section = blank().subcommand_help_heading(heading).subcommands(commands).render_help();
        template = format!("{template}\n{}", section.ansi());
    }
    root.mut_subcommands(|command| command.hide(true))
        .override_usage("quipu [OPTIONS] <COMMAND>")
        .help_template(template + "\n{all-args}{after-help}")
}
