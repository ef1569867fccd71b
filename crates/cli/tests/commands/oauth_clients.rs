//! Tests `jeton oauth-client`.

use super::{cluster, exit_code, jeton, json, stderr_text};

#[tokio::test]
async fn old_oauth_client_secret_is_kept_for_a_while_after_a_new_one_is_added() {
    let cluster = cluster(1).await;
    let endpoints = cluster.endpoints().join(",");
    json("tenant create acme", &endpoints).await;

    // Two commands must fail: adding a secret to an OAuth client that doesn't exist, and creating a
    // client without any permission.
    let unknown_client_output =
        jeton("oauth-client secret add web --tenant acme", &endpoints).await;
    assert_eq!(exit_code(&unknown_client_output), 2);
    assert!(
        stderr_text(&unknown_client_output).contains("`jeton oauth-client set web"),
        "{}",
        stderr_text(&unknown_client_output)
    );
    let no_permissions =
        jeton("oauth-client set web --tenant acme --revoke none", &endpoints).await;
    assert!(
        stderr_text(&no_permissions).contains("may do nothing"),
        "{}",
        stderr_text(&no_permissions)
    );

    let (created, _) = json("oauth-client set web --tenant acme", &endpoints).await;
    assert_eq!(
        (&created["revoke"], &created["introspect"]),
        (&"own".into(), &"none".into()),
        "{created}"
    );

    let (first, _) = json("oauth-client secret add web --tenant acme", &endpoints).await;
    let secret = first["secret"].as_str().expect("a new secret is printed");
    assert!(secret.starts_with("jsec_") && secret.len() > 40, "{first}");

    // Add a second secret, and make the first secret expire in a day. Then add a third secret by
    // passing only its SHA-256 hash.
    let args = "oauth-client secret add web --tenant acme --others-end-in 1d";
    assert_eq!(json(args, &endpoints).await.0["number"], 2);
    let hash = "9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08";
    let args = format!("oauth-client secret add web --tenant acme --sha256 {hash}");
    assert_eq!(json(&args, &endpoints).await.0["secret"], serde_json::Value::Null);

    let (list, _) = json("oauth-client list", &endpoints).await;
    let secrets = list["clients"][0]["secrets"].as_array().expect("a list of secrets");
    assert_eq!(secrets.len(), 3, "{list}");
    assert!(secrets[0]["ends_at_unix_ms"].is_u64() && secrets[1]["ends_at_unix_ms"].is_null());
    assert!(!list.to_string().contains(secret), "{list}");

    let (ended, _) = json("oauth-client secret end web 1 --tenant acme", &endpoints).await;
    assert_eq!(ended["secrets"].as_array().map(Vec::len), Some(2));

    let args = "oauth-client set api --tenant acme --audience https://api --access-token-kind at";
    assert_eq!(json(args, &endpoints).await.0["kind"], "resource_server");
    assert_eq!(
        json("oauth-client set app --tenant acme --public", &endpoints).await.0["kind"],
        "public"
    );

    assert_eq!(
        json("oauth-client remove web --tenant acme", &endpoints).await.0["result"],
        "REMOVED"
    );
    let (list, _) = json("oauth-client list", &endpoints).await;
    assert_eq!(list["clients"].as_array().map(Vec::len), Some(2), "{list}");
}
