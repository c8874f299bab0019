//! How `--timeout` limits the reads of a command together. `docs/deployment.md` gives the rule.

use std::time::Duration;

use quipu_client::ReadBudget;

use super::{
    Command, asset, devnet, link, member, namespace, node, organisation, parameter, request, rules, tx, witness,
};

/// What a command reads.
enum Reads {
    /// A few records, which share the timeout.
    Few,
    /// As many as the data has, so each answer renews the timeout.
    Many,
    /// The command must outlast an outage, or report on one. It applies the timeout to its own steps.
    Ongoing,
}

impl Command {
    /// The budget of this command, for each ledger that it reads.
    pub(super) fn read_budget(&self, timeout: Duration) -> Option<ReadBudget> {
        match self.reads() {
            Reads::Few => Some(ReadBudget::new(timeout)),
            Reads::Many => Some(ReadBudget::new(timeout).renewed_by_answers()),
            Reads::Ongoing => None,
        }
    }

    /// This has no default arm, so that a new command must choose.
    const fn reads(&self) -> Reads {
        use devnet::NetworkCommand::{Down, Start, Stop, Up};
        match self {
            Self::Gateway(_)
            | Self::Relay(_)
            | Self::Mirror(_)
            | Self::Watch(_)
            | Self::Top(_)
            | Self::Doctor(_)
            | Self::Bench(_)
            | Self::Witness(witness::WitnessCommand::Feed(_))
            | Self::Network(Up(_) | Start(_) | Stop(_) | Down(_)) => Reads::Ongoing,
            Self::Scan(_)
            | Self::History(_)
            | Self::Verify(_)
            | Self::Export(_)
            | Self::Archive(_)
            | Self::Private(_)
            | Self::Intent(_)
            | Self::Shard(_)
            | Self::Asset(
                asset::AssetCommand::List(_) | asset::AssetCommand::Statement(_) | asset::AssetCommand::Import(_),
            )
            | Self::Tx(tx::TxCommand::Submit(_) | tx::TxCommand::Import(_))
            | Self::Rules(rules::RulesCommand::Check(_))
            | Self::Link(link::LinkCommand::List(_))
            | Self::Member(member::MemberCommand::List(_))
            | Self::Namespace(namespace::NamespaceCommand::List(_))
            | Self::Node(node::NodeCommand::List(_))
            | Self::Organisation(organisation::OrganisationCommand::List(_))
            | Self::Parameter(parameter::ParameterCommand::List(_))
            | Self::Request(request::RequestCommand::List(_)) => Reads::Many,
            Self::Network(_)
            | Self::Node(_)
            | Self::Member(_)
            | Self::Organisation(_)
            | Self::Namespace(_)
            | Self::Rules(_)
            | Self::Parameter(_)
            | Self::Request(_)
            | Self::Key(_)
            | Self::Genesis(_)
            | Self::Tx(_)
            | Self::Asset(_)
            | Self::Owner(_)
            | Self::Link(_)
            | Self::Receipt(_)
            | Self::Witness(_)
            | Self::Evidence(_)
            | Self::Proof(_)
            | Self::Get(_)
            | Self::Block(_)
            | Self::Audit(_)
            | Self::Import(_)
            | Self::Backup(_)
            | Self::Completions(_)
            | Self::Man(_) => Reads::Few,
        }
    }
}
