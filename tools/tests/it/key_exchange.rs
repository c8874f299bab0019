//! The post-quantum key exchange of HTTPS, against two other implementations: OpenSSL 3.5 or later, and Chromium.

use std::fs;
use std::net::TcpStream;
use std::process::Command;

use quipu_testkit::{Process, reserve_address, skip, wait_for};

use crate::gateway::Gateway;
use crate::run::network::Network;
use crate::run::{assert_has, said, text, web, words};

const HYBRID: &str = "X25519MLKEM768";

/// A stopped network with the files `tls.crt` and `tls.key`. Chromium accepts no Ed25519 certificate.
fn certified() -> Network {
    let network = Network::created(1);
    let issue = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout tls.key -out tls.crt \
                 -subj /CN=test -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    network.tool("openssl", issue).expect(0);
    network
}

/// Starts the node and a gateway with HTTPS. Returns the gateway, and the addresses of both.
fn serve(network: &Network) -> (Gateway, [String; 2]) {
    network.configure("node1", |config| config + "\n[http.tls]\ncertificate = '../tls.crt'\nkey = '../tls.key'\n");
    let up = network.ok("network up --detach");
    let node = text(&up["nodes"][0]["http"]).trim_start_matches("https://").to_owned();
    let options = words("--tls-certificate tls.crt --tls-key tls.key --allow-tls12");
    let gateway = Gateway::start(network.dir(), &network.path("gateway"), &options);
    let addresses = [node, gateway.address.to_string()];
    (gateway, addresses)
}

#[test]
fn chromium_gets_the_hybrid_from_a_node_and_a_gateway() {
    let Some(chromium) = quipu_testkit::chromium() else {
        return skip("no chromium");
    };
    if !web::node_js_is_there("tests/explorer") {
        return;
    }
    let network = certified();
    let (_gateway, [node, gateway]) = serve(&network);
    let urls = [format!("https://{node}/"), format!("https://{gateway}/livez")];
    let line = ["node", "key-exchange.js", chromium.to_str().unwrap(), HYBRID, &urls[0], &urls[1]];
    web::run("tests/explorer", &line, &[]);
}

mod full_tier {
    use super::*;

    /// What `openssl s_server -state` logs when a client has completed a handshake.
    const FINISHED: &str = "read finished";

    /// Returns the path of an `openssl` that has the hybrid, or records that the test is skipped.
    fn recent_openssl() -> Option<String> {
        let program = std::env::var("QUIPU_TEST_OPENSSL").ok();
        if program.is_none() {
            skip("QUIPU_TEST_OPENSSL does not name OpenSSL 3.5 or later");
        }
        program
    }

    /// Starts a server that has no other group than the hybrid. Returns it with its URL.
    fn hybrid_server(network: &Network, openssl: &str) -> (Process, String) {
        let address = reserve_address();
        let line =
            format!("s_server -accept {address} -cert tls.crt -key tls.key -tls1_3 -groups {HYBRID} -www -state");
        let mut command = Command::new(openssl);
        command.args(words(&line)).current_dir(network.dir());
        let server = Process::spawn(command, &network.path(&format!("openssl-{}.log", address.port())));
        wait_for("OpenSSL listens", || TcpStream::connect(address));
        (server, format!("https://{address}"))
    }

    #[test]
    #[ignore = "full tier: needs OpenSSL 3.5"]
    fn openssl_gets_the_hybrid_from_a_node_and_a_gateway_unless_it_lacks_it() {
        let Some(openssl) = recent_openssl() else { return };
        let network = certified();
        let (_gateway, [node, gateway]) = serve(&network);
        let connect = |address: &str, options: &str| {
            let line = format!("s_client -connect {address} -CAfile tls.crt -verify_return_error -brief {options}");
            network.tool(&openssl, &line).expect(0).err
        };
        for address in [&node, &gateway] {
            assert_has(&connect(address, "-tls1_3"), &format!("Negotiated TLS1.3 group: {HYBRID}"));
            assert_has(&connect(address, "-groups X25519"), "Temp Key: X25519,");
        }
        assert_has(&connect(&gateway, "-tls1_2"), "Temp Key: X25519,");
    }

    /// The servers' answers make no sense to the clients; only the handshakes count.
    #[test]
    #[ignore = "full tier: needs OpenSSL 3.5"]
    fn the_clients_of_s3_of_an_issuer_and_of_a_node_use_the_hybrid_with_openssl() {
        let Some(openssl) = recent_openssl() else { return };
        let network = certified();
        let quipu = |line: &str| {
            let mut command = network.plain(&words(line));
            command.env("SSL_CERT_FILE", "tls.crt").env("NO_PROXY", "*");
            command
        };

        let (s3, url) = hybrid_server(&network, &openssl);
        let list = format!("archive list s3://bucket/a --s3-endpoint {url} --s3-credentials anonymous --s3-retries 0");
        said(&mut quipu(&list));
        s3.wait_for_log(FINISHED);

        // The mirror's connection to PostgreSQL has the same settings as the gateway's to a node.
        let (node, node_url) = hybrid_server(&network, &openssl);
        let (issuer, issuer_url) = hybrid_server(&network, &openssl);
        let config = format!(
            "[reads]\nurls = ['{node_url}']\n[oidc]\nissuer = '{issuer_url}'\naudience = 'gateway'\n[[oidc.callers]]\n\
             claims = {{ sub = 'shop' }}\nkey = '../client.key'\nnamespaces = ['default']\naccess = 'write'"
        );
        let dir = network.path("gateway");
        // The first start creates the token.
        drop(Gateway::start(network.dir(), &dir, &[]));
        fs::write(dir.join("gateway.toml"), config).unwrap();
        let gateway = Gateway::spawn(quipu("gateway"), &dir);
        issuer.wait_for_log(FINISHED);
        assert_eq!(gateway.get("/v1/status").status, 503);
        node.wait_for_log(FINISHED);
    }
}
