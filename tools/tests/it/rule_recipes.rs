//! The recipes in `docs/rules.md` pass their own tests, with most of their budgets to spare.

use std::fs;

use crate::packages::source;
use crate::run::network::Network;

#[test]
fn each_recipe_accepts_and_refuses_within_a_quarter_of_its_budget() {
    let page = fs::read_to_string(source("docs/rules.md")).unwrap();
    let blocks = page.split("```toml\n").skip(1);
    let mut recipes = Vec::from_iter(blocks.map(|block| block.split_once("```").unwrap().0.to_owned()));
    assert_eq!(recipes.len(), 6);
    // The page says that they can be joined. The last is for an assets namespace.
    recipes.push(recipes[..5].concat());
    let offline = Network::none();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("recipe.toml");
    for recipe in recipes {
        fs::write(&file, &recipe).unwrap();
        let report = offline.quipu(&["rules", "test", file.to_str().unwrap()]).expect(0).json();
        let tests = report["tests"].as_array().unwrap();
        let passes = tests.iter().filter(|test| test["result"] == "pass").count();
        assert!(0 < passes && passes < tests.len(), "{report}");
        for test in tests {
            let [steps, budget] = ["steps", "budget"].map(|name| test[name].as_str().unwrap().parse::<u64>().unwrap());
            assert!(0 < steps && steps <= budget / 4, "{test}");
        }
    }
}
