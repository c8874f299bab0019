//! Builder that founds a network with the commands of the manual.

use std::path::Path;

use quipu_genesis::GenesisDocument;

use super::network::chain_format;
use super::quipu;

/// In a run on BFT, changes the engine of an unsigned genesis, because `genesis new` would insist on four voters. A
/// network without certificates cannot have that engine.
pub(crate) fn select_engine(file: &Path) {
    let mut document = GenesisDocument::read(file).unwrap();
    if quipu_testkit::is_bft() && document.membership.parameters.certificates {
        document.format = chain_format();
        std::fs::write(file, document.to_toml()).unwrap();
    }
}

/// The organisations of a network that is being founded in a folder.
pub(crate) struct Founding<'a> {
    dir: &'a Path,
    /// The name of each organisation, and the key file of its administrator.
    organisations: Vec<(String, String)>,
}

impl<'a> Founding<'a> {
    pub(crate) fn new(dir: &'a Path) -> Self {
        let organisations = Vec::new();
        Self { dir, organisations }
    }

    /// Describes an organisation in `NAME.toml`, and generates the key files of its administrator and of its one
    /// member, a writer. `member` is `NAME=FILE`. The folders of `nodes` must exist.
    pub(crate) fn organisation(&mut self, name: &str, administrator: &str, member: &str, nodes: &[String]) -> &Self {
        for key in [administrator, member.split_once('=').unwrap().1] {
            self.run(&format!("key generate {key}"));
        }
        let nodes = String::from_iter(nodes.iter().map(|node| format!(" --node {node}/node.pub.toml")));
        let keys = format!("--administrator {administrator} --member {member}:writer");
        self.run(&format!("genesis organisation {name} {keys} --out {name}.toml{nodes}"));
        self.organisations.push((name.to_owned(), administrator.to_owned()));
        self
    }

    /// Writes `genesis.toml`, with these options of `genesis new`, and has every administrator sign it.
    pub(crate) fn sign(&self, options: &str) {
        let files = String::from_iter(self.organisations.iter().map(|(name, _)| format!(" {name}.toml")));
        self.run(&format!("genesis new {options} --out genesis.toml{files}"));
        select_engine(&self.dir.join("genesis.toml"));
        for (_, key) in &self.organisations {
            self.run(&format!("genesis sign genesis.toml --key {key}"));
        }
    }

    fn run(&self, line: &str) {
        quipu(self.dir, &Vec::from_iter(line.split_whitespace())).expect(0);
    }
}
