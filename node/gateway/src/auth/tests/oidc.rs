//! Tests with a scripted issuer. Node.js signs the tokens, so they share no code with the verifier.

use base64ct::{Base64UrlUnpadded, Encoding as _};
use futures_util::future::join_all;
use jsonwebtoken::get_current_timestamp;
use proptest::prelude::*;
use quipu_testkit::{ScriptedServer, wait_for_async};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

const NOT_SIGNED: &str = "401 the token is not signed";
const NOT_A_JWT: &str = "401 the token is not a JWT";
const OTHER_TYPE: &str = "401 the token has a `typ`";
const DISCOVERY: &str = "/.well-known/openid-configuration";

struct Issuer {
    server: ScriptedServer,
    /// The answer for each path. A request for another path stalls.
    answers: Arc<Mutex<HashMap<&'static str, String>>>,
    dir: TempDir,
}

impl Issuer {
    fn start() -> Option<Self> {
        if quipu_testkit::find_program("node").is_none() {
            quipu_testkit::skip("no Node.js");
            return None;
        }
        let answers = Arc::<Mutex<HashMap<&str, String>>>::default();
        let shared = Arc::clone(&answers);
        let server = ScriptedServer::start(move |_, head| shared.lock().get(head.split(' ').nth(1)?).cloned()).unwrap();
        let url = server.endpoint.clone();
        let issuer = Self { server, answers, dir: tempfile::tempdir().unwrap() };
        issuer.serve(DISCOVERY, &json!({"issuer": url, "jwks_uri": format!("{url}/keys")}));
        Some(issuer)
    }

    fn serve(&self, path: &'static str, body: &Value) {
        self.answers.lock().insert(path, ScriptedServer::answer(200, "", &body.to_string()));
    }

    /// Returns the public keys and the tokens. Each case says how its token differs from a valid one: see `sign.mjs`.
    fn sign(&self, cases: &Value) -> (Vec<Value>, Vec<String>) {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tools/tests/oidc/sign.mjs");
        let output =
            quipu_testkit::tool("node").args([script, &self.server.endpoint, &cases.to_string()]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        serde_json::from_slice(&output.stdout).unwrap()
    }

    fn gateway(&self, settings: &str) -> Authenticator {
        let mut text = format!("[oidc]\nissuer = '{}'\naudience = 'gateway'\n{settings}", self.server.endpoint);
        for (key, claims) in [
            ("subject", "sub = 'app'"),
            ("role", "'realm.roles' = 'payer', verified = 'true'"),
            ("scope", "scope = 'pay'"),
            ("team", "'example.org/team' = 'ops'"),
            ("nested", "access.'a.b'.roles = 'payer', level = 3, tenant = '42', active = true"),
        ] {
            text.push_str(&format!("\n[[oidc.callers]]\nclaims = {{ {claims} }}\nkey = '/{key}'"));
            text.push_str("\nnamespaces = ['usd']\naccess = 'write'");
        }
        let file = ConfigFile::in_dir(self.dir.path());
        fs::write(file.path(), text).unwrap();
        Authenticator::open(file, None).unwrap()
    }

    async fn check_cases(&self, cases: &[(Value, &str)]) {
        let (keys, tokens) = self.sign(&cases.iter().map(|(case, _)| case.clone()).collect());
        self.serve("/keys", &json!({"keys": keys}));
        let auth = self.gateway("leeway_seconds = 300");
        join_all(tokens.iter().zip(cases).map(|(token, (_, expected))| check_online(&auth, token, expected))).await;
    }
}

/// Like [`check`], but retries after a 503, because a fetch can time out on a loaded machine.
async fn check_online(auth: &Authenticator, token: &str, expected: &str) {
    let attempt = || outcome(auth, token).map(|text| if text.starts_with("503") { Err(text) } else { Ok(text) });
    let outcome = wait_for_async("the issuer's keys", attempt).await;
    assert!(outcome.starts_with(expected), "expected {expected}, got {outcome}, for {token}");
}

#[tokio::test]
async fn only_a_signature_by_a_signing_key_of_the_issuer_counts() {
    let Some(issuer) = Issuer::start() else { return };
    let mut cases = vec![
        (json!({"header": {"kid": null}}), "200"),
        (json!({"header": {"kid": null}, "tamper": true}), NOT_SIGNED),
        (json!({"header": {"kid": "unknown"}}), NOT_SIGNED),
        (json!({"header": {"alg": "none"}}), NOT_A_JWT),
        (json!({"header": {"crit": ["x"], "x": 1}}), NOT_A_JWT),
        (json!({"header": {"alg": "RS256"}}), NOT_SIGNED),
        (json!({"alg": "HS256"}), NOT_A_JWT),
        (json!({"alg": "RS256", "bits": 1024}), NOT_SIGNED),
        (json!({"alg": "RS256", "jwk": {"alg": "PS256"}}), NOT_SIGNED),
        (json!({"alg": "RS256", "jwk": {"alg": "RSA-OAEP"}}), NOT_SIGNED),
        (json!({"jwk": {"alg": "ES256", "use": "sig", "key_ops": ["verify"]}}), "200"),
        (json!({"jwk": {"use": "enc"}}), NOT_SIGNED),
        (json!({"jwk": {"key_ops": ["encrypt"]}}), NOT_SIGNED),
        (json!({"jwk": {"kty": "future"}}), NOT_SIGNED),
        (json!({"jwk": {"x": "AA"}}), NOT_SIGNED),
        (json!({"header": {"typ": "jwt"}}), "200"),
        (json!({"header": {"typ": "Application/AT+JWT"}}), "200"),
        (json!({"header": {"typ": "logout+jwt"}}), OTHER_TYPE),
        (json!({"header": {"typ": "dpop+jwt"}}), OTHER_TYPE),
    ];
    for alg in "RS256 RS384 RS512 PS256 PS384 PS512 ES256 ES384 EdDSA".split(' ') {
        cases.extend([(json!({"alg": alg}), "200"), (json!({"alg": alg, "tamper": true}), NOT_SIGNED)]);
    }
    issuer.check_cases(&cases).await;
}

#[tokio::test]
async fn only_the_matching_entry_gives_the_private_scope() {
    let Some(issuer) = Issuer::start() else { return };
    let (keys, tokens) = issuer.sign(&json!([{"claims": {"scope": "prices"}}, {"claims": {"private": "write"}}]));
    issuer.serve("/keys", &json!({"keys": keys}));
    let auth = issuer.gateway(
        "[[oidc.callers]]\nclaims = { scope = 'prices' }\nkey = '/k'\nnamespaces = ['usd']\naccess = 'write'\n\
         private = 'read'",
    );
    for (token, may_read) in tokens.iter().zip([true, false]) {
        check_online(&auth, token, "200").await;
        let caller = caller(&auth, token).await;
        assert_eq!(caller.require_private(Access::Read, "usd").is_ok(), may_read);
        assert!(caller.require_private(Access::Read, "eur").is_err());
        assert!(caller.require_private(Access::Write, "usd").is_err());
    }
}

#[tokio::test]
async fn claims_are_validated_and_select_the_first_matching_caller() {
    let Some(issuer) = Issuer::start() else { return };
    let now = get_current_timestamp();
    let url = &issuer.server.endpoint;
    let [subject, role, scope, team] = ["app with /subject", "b with /role", "b with /scope", "b\\n\\u{e9} with /team"]
        .map(|caller| format!("200 oidc:{url}#{caller}"));
    let nested = |access: Value, level: Value| json!({"sub": "b", "access": access, "level": level, "tenant": 42, "active": true});
    let payer = || json!({"a.b": {"roles": ["payer"]}});
    let cases = [
        (nested(payer(), json!(3)), "200"),
        (nested(payer(), json!([1, 3])), "200"),
        (nested(payer(), json!(30)), "403"),
        (nested(json!({"a": {"b": {"roles": ["payer"]}}}), json!(3)), "403"),
        (
            json!({"events": {"http://schemas.openid.net/event/backchannel-logout": {}}}),
            "401 the token reports an event",
        ),
        (json!({"events": ["concert"]}), "200"),
        (json!({"typ": "Bearer", "token_use": "access", "token_type": "employee"}), "200"),
        (json!({"typ": "ID"}), "401 the token has the `typ` ID"),
        (json!({"typ": "Refresh"}), "401 the token has the `typ` Refresh"),
        (json!({"typ": "Offline"}), "401 the token has the `typ` Offline"),
        (json!({"typ": "DPoP"}), "401 the token has the `typ` DPoP"),
        (json!({"token_use": "id"}), "401 the token has the `token_use` ID"),
        (json!({"token_type": "refresh"}), "401 the token has the `token_type` Refresh"),
        (json!({"iss": [url]}), "401 the token has no valid `iss`"),
        (json!({"sub": null, "client_id": "app", "scope": "pay"}), "401 the token has no valid `sub`"),
        (json!({"aud": null, "client_id": "gateway"}), "401 the token has no valid `aud`"),
        (json!({"scope": "pay", "aud": ["x", "gateway"]}), subject.as_str()),
        (json!({"exp": now - 70, "nbf": now + 200}), &subject),
        (json!({"exp": now - 301}), "401 the token has expired"),
        (json!({"nbf": now + 3000}), "401 the token is not valid yet"),
        (json!({"iss": format!("{url}/")}), "401 the token is from another issuer"),
        (json!({"aud": "gateway2"}), "401 the token is for another audience"),
        (json!({"aud": []}), "401 the token is for another audience"),
        (json!({"exp": null}), "401 the token has no valid `exp`"),
        (json!({"exp": "never"}), "401 the token has no valid `exp`"),
        (json!({"iss": null}), "401 the token has no valid `iss`"),
        (json!({"aud": null}), "401 the token has no valid `aud`"),
        (json!({"sub": null, "scope": "pay"}), "401 the token has no valid `sub`"),
        (json!({"sub": "a".repeat(256)}), "401 the token has no valid `sub`"),
        (json!({"sub": "b", "realm": {"roles": ["x", "payer"]}, "verified": true}), &role),
        (json!({"sub": "b", "realm": {"roles": ["payer"]}, "verified": false}), "403"),
        (json!({"sub": "b", "scope": "openid pay"}), &scope),
        (json!({"sub": "b app", "scope": "payroll"}), "403"),
        (json!({"sub": "b\né", "example.org/team": "ops"}), &team),
    ];
    issuer.check_cases(&cases.map(|(claims, expected)| (json!({"claims": claims}), expected))).await;
}

#[tokio::test]
async fn token_types_can_admit_one_more_kind_of_token() {
    let Some(issuer) = Issuer::start() else { return };
    let (keys, tokens) = issuer.sign(&json!([{"claims": {"typ": "ID"}}, {"claims": {"typ": "Refresh"}}]));
    issuer.serve("/keys", &json!({"keys": keys}));
    let auth = issuer.gateway("token_types = ['JWT', 'at+jwt', 'ID']");
    check_online(&auth, &tokens[0], "200").await;
    check_online(&auth, &tokens[1], "401 the token has the `typ` Refresh").await;
}

/// The manual's example for `provider`, with one caller, and with the keys of `issuer` in place of the provider's.
fn example(provider: &str, issuer: &Issuer) -> Authenticator {
    let manual = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/gateway.md")).unwrap();
    let (_, rest) = manual.split_once(&format!("```toml\n# {provider}")).unwrap();
    let lines = rest.lines().skip(1).take_while(|line| *line != "```");
    let settings = Vec::from_iter(lines.filter(|line| !line.starts_with("jwks_uri"))).join("\n");
    let text = format!(
        "{settings}\njwks_uri = '{}/keys'\n[[oidc.callers]]\nclaims = {{ scope = 'pay' }}\nkey = '/k'\n\
         namespaces = ['usd']\naccess = 'write'",
        issuer.server.endpoint
    );
    let file = ConfigFile::at(issuer.dir.path().join(provider));
    fs::write(file.path(), text).unwrap();
    Authenticator::open(file, None).unwrap()
}

#[tokio::test]
async fn the_examples_of_the_manual_admit_the_access_tokens_of_their_providers() {
    const COGNITO: &str = "https://cognito-idp.REGION.amazonaws.com/POOL_ID";
    const DUENDE: &str = "https://login.example.org";
    const AD_FS: &str = "http://adfs.example.org/adfs/services/trust";
    const ENTRA_1: &str = "https://sts.windows.net/TENANT_ID/";
    const ENTRA_2: &str = "https://login.microsoftonline.com/TENANT_ID/v2.0";
    let Some(issuer) = Issuer::start() else { return };
    let token = |typ: &str, iss: &str, aud: Option<&str>, mut claims: Value| {
        claims["iss"] = iss.into();
        claims["aud"] = json!(aud);
        claims["scope"] = "pay".into();
        json!({"header": {"typ": typ}, "claims": claims})
    };
    let cognito =
        |aud, client: Option<&str>| ("Amazon Cognito", token("JWT", COGNITO, aud, json!({"client_id": client})));
    let duende = |typ, claims| ("Duende", token(typ, DUENDE, Some("quipu-gateway"), claims));
    let ad_fs = |iss| ("AD FS", token("JWT", iss, Some("urn:quipu-gateway"), json!({"sub": null, "appid": "app"})));
    let entra = |iss, aud| ("Microsoft Entra ID", token("JWT", iss, Some(aud), json!({})));
    let admitted = |id: &str, rest: &str| format!("200 oidc:{id}{rest} with");
    let refused = |why: &str| format!("401 the token {why}");
    let cases = [
        (cognito(None, Some("CLIENT_ID")), admitted(COGNITO, "#app")),
        (cognito(None, Some("other")), refused("does not have the audience")),
        (cognito(Some("CLIENT_ID"), None), refused("does not have the audience")),
        (cognito(Some("other"), Some("CLIENT_ID")), refused("is for another audience")),
        (duende("at+jwt", json!({"client_id": "web"})), admitted(DUENDE, "#app")),
        (duende("at+jwt", json!({"sub": null, "client_id": "app"})), admitted(DUENDE, "?client_id#app")),
        (duende("at+jwt", json!({"sub": "", "client_id": "app"})), refused("has no valid `sub` claim")),
        (duende("at+jwt", json!({"sub": null})), refused("has no valid `sub` or `client_id`")),
        (duende("JWT", json!({})), OTHER_TYPE.to_owned()),
        (ad_fs(AD_FS), admitted(AD_FS, "?appid#app")),
        (ad_fs("https://adfs.example.org/adfs"), refused("is from another issuer")),
        (entra(ENTRA_1, "api://CLIENT_ID"), admitted(ENTRA_1, "#app")),
        (entra(ENTRA_2, "CLIENT_ID"), admitted(ENTRA_2, "#app")),
        (entra(ENTRA_2, "other"), refused("is for another audience")),
        (entra("https://sts.windows.net/OTHER/", "CLIENT_ID"), refused("is from another issuer")),
    ];
    let (keys, tokens) = issuer.sign(&cases.iter().map(|((_, token), _)| token.clone()).collect());
    issuer.serve("/keys", &json!({"keys": keys}));
    let mut gateways = HashMap::new();
    for (token, ((provider, _), expected)) in tokens.iter().zip(&cases) {
        let auth = gateways.entry(*provider).or_insert_with(|| example(provider, &issuer));
        check_online(auth, token, expected).await;
    }
}

#[tokio::test]
async fn a_new_key_works_on_first_use_and_its_callers_share_one_fetch() {
    let Some(issuer) = Issuer::start() else { return };
    let (mut keys, tokens) = issuer.sign(&json!([{}, {"alg": "RS256"}, {"alg": "EdDSA", "header": {"kid": null}}]));
    let modulus = Base64UrlUnpadded::decode_vec(keys[1]["n"].as_str().unwrap()).unwrap();
    keys[1]["n"] = format!("{}=", Base64UrlUnpadded::encode_string(&[vec![0], modulus].concat())).into();
    issuer.serve("/keys", &json!({"keys": []}));
    let auth = issuer.gateway("");
    for (key, token) in keys.iter().zip(&tokens) {
        issuer.serve("/keys", &json!({"keys": [key]}));
        join_all((0..100).map(|_| check_online(&auth, token, "200"))).await;
    }
    check_online(&auth, &tokens[0], NOT_SIGNED).await;
    assert!(issuer.server.requests().len() < 50);
}

#[tokio::test]
async fn a_withdrawn_key_ends_the_streams_of_its_tokens() {
    let Some(issuer) = Issuer::start() else { return };
    let (keys, tokens) = issuer.sign(&json!([{}]));
    issuer.serve("/keys", &json!({"keys": keys}));
    let auth = issuer.gateway("refresh_seconds = 1");
    check_online(&auth, &tokens[0], "200").await;
    let stream = caller(&auth, &tokens[0]).await;
    issuer.serve("/keys", &json!({"keys": []}));
    wait_until_revoked(stream).await;
}

#[tokio::test]
async fn a_cached_token_expires() {
    let Some(issuer) = Issuer::start() else { return };
    // A loaded machine may need a longer lifetime to use the token once.
    for seconds in [1, 8, 64] {
        let (keys, tokens) = issuer.sign(&json!([{"claims": {"exp": get_current_timestamp() + seconds}}]));
        issuer.serve("/keys", &json!({"keys": keys}));
        let auth = issuer.gateway("leeway_seconds = 0");
        if let Ok(stream) = call_with(&auth, &[&format!("Bearer {}", tokens[0])]).await {
            wait_until_revoked(stream).await;
            return check(&auth, &tokens[0], "401 the token has expired").await;
        }
    }
    panic!("no token was accepted");
}

#[tokio::test]
async fn cached_keys_outlive_a_change_of_the_refresh_interval_but_not_of_their_address() {
    let Some(issuer) = Issuer::start() else { return };
    let (keys, tokens) = issuer.sign(&json!([{}]));
    issuer.serve("/keys", &json!({"keys": keys}));
    let auth = issuer.gateway("refresh_seconds = 60");
    check_online(&auth, &tokens[0], "200").await;
    issuer.serve("/keys", &json!("down"));
    issuer.serve("/other", &json!("down"));
    let path = auth.0.file.path();
    let other = format!("60\njwks_uri = '{}/other'", issuer.server.endpoint);
    let text = fs::read_to_string(path).unwrap();
    for (setting, expected) in [("600", "200"), (&other, "503")] {
        fs::write(path, text.replace("= 60", &format!("= {setting}"))).unwrap();
        check(&auth, &tokens[0], expected).await;
    }
}

#[tokio::test]
async fn a_stalled_issuer_delays_only_tokens_with_unknown_keys() {
    let Some(issuer) = Issuer::start() else { return };
    let (keys, tokens) = issuer.sign(&json!([{}, {}]));
    issuer.serve("/keys", &json!({"keys": [keys[0]]}));
    let auth = issuer.gateway("");
    check_online(&auth, &tokens[0], "200").await;
    issuer.answers.lock().remove("/keys");
    tokio::join!(check(&auth, &tokens[1], "503"), async {
        let added = add(&auth.0.file, "a", "usd", Access::Read);
        for token in [&added, &tokens[0]] {
            check(&auth, token, "200").now_or_never().expect("it must not wait");
        }
    });
    issuer.serve("/keys", &json!({"keys": keys}));
    check_online(&auth, &tokens[1], "200").await;
}

#[tokio::test]
async fn keys_outlast_a_failing_issuer_by_a_day() {
    let Some(issuer) = Issuer::start() else { return };
    let (keys, tokens) = issuer.sign(&json!([{}, {}]));
    issuer.serve("/keys", &json!({"keys": [keys[0]]}));
    let auth = issuer.gateway("");
    check_online(&auth, &tokens[0], "200").await;
    issuer.serve("/keys", &json!("maintenance"));
    check(&auth, &tokens[1], "503").await;
    check(&auth, &tokens[0], "200").await;
    let cache = auth.policy().oidc.as_ref().unwrap().keys.clone();
    let has_keys_after = |hours| cache.current(Instant::now() + Duration::from_hours(hours)).is_some();
    assert_eq!([23, 24].map(has_keys_after), [true, false]);
}

#[tokio::test]
async fn oversized_redirected_and_foreign_documents_are_not_used() {
    let case = async |fault| {
        let Some(issuer) = Issuer::start() else { return };
        let (keys, tokens) = issuer.sign(&json!([{}]));
        let good = json!({"keys": keys});
        let url = format!("{}/good", issuer.server.endpoint);
        issuer.serve("/good", &good);
        let redirect = ScriptedServer::answer(302, "Location: /good\r\n", &good.to_string());
        match fault {
            "bytes" => issuer.serve("/keys", &json!({"keys": keys, "padding": " ".repeat(256 * 1024)})),
            "keys" => issuer.serve("/keys", &json!({"keys": vec![&keys[0]; 65]})),
            "issuer" => issuer.serve(DISCOVERY, &json!({"issuer": url, "jwks_uri": url})),
            _ => drop(issuer.answers.lock().insert("/keys", redirect)),
        }
        check(&issuer.gateway(""), &tokens[0], "503").await;
        check_online(&issuer.gateway(&format!("jwks_uri = '{url}'")), &tokens[0], "200").await;
    };
    join_all(["bytes", "keys", "issuer", "redirect"].map(case)).await;
}

#[tokio::test]
async fn no_changed_token_is_accepted() {
    let Some(issuer) = Issuer::start() else { return };
    let (keys, tokens) = issuer.sign(&json!([{}]));
    issuer.serve("/keys", &json!({"keys": keys}));
    let auth = issuer.gateway("");
    let token = &tokens[0];
    check_online(&auth, token, "200").await;
    let damage = (0..token.len(), "[-_.a-zA-Z0-9]|[!-~é]{0,4}");
    let mut runner = prop::test_runner::TestRunner::default();
    let changed = (0..256).map(|_| {
        let (at, text) = prop::strategy::ValueTree::current(&damage.new_tree(&mut runner).unwrap());
        [&token[..at], &text, &token[at + 1..]].concat()
    });
    let changed = Vec::from_iter(changed.filter(|changed| changed != token));
    join_all(changed.iter().map(|changed| check_online(&auth, changed, "401"))).await;
}
