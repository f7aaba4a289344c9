//! The two steps of a sign-in.

use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD},
};
use http::{
    Request, StatusCode,
    header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE},
};
use openidconnect::{
    ClientId, ClientSecret, CsrfToken, EndpointMaybeSet, EndpointNotSet, EndpointSet, IssuerUrl,
    JsonWebKey as _, JwsSigningAlgorithm as _, Nonce, PkceCodeChallenge, PkceCodeVerifier,
    RedirectUrl, Scope,
    core::{
        CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreIdToken, CoreJsonWebKey,
        CoreJwsSigningAlgorithm, CoreProviderMetadata,
    },
    url::form_urlencoded,
};
use serde_json::{Map, Value};
use shoal_types::object::team::{CALLBACK, Provider};

use crate::{
    Account, Attempt, OidcError, claims,
    transport::{Transport, cause, failed},
};

type Client = CoreClient<
    EndpointSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointNotSet,
    EndpointMaybeSet,
    EndpointMaybeSet,
>;

/// The claims that decide whether an ID token is valid.
const PROTOCOL_CLAIMS: [&str; 7] = ["aud", "azp", "exp", "iat", "iss", "nonce", "sub"];

pub struct Flow<'a> {
    provider: &'a Provider,
    transport: Transport,
    client: Client,
    algorithms: Vec<CoreJwsSigningAlgorithm>,
    /// The client's secret is first sent in the request's body, not in its header.
    prefers_body: bool,
}

impl<'a> Flow<'a> {
    /// Reads the provider's settings and keys. `host` is the host name of the web page.
    pub async fn discover(provider: &'a Provider, host: &str) -> Result<Self, OidcError> {
        let issuer = IssuerUrl::new(provider.issuer.clone())
            .ok()
            .filter(|own| own.url().username().is_empty() && own.url().password().is_none());
        let issuer = issuer.ok_or_else(|| {
            OidcError::Provider(
                "the issuer must be a URL such as https://login.example.com".to_owned(),
            )
        })?;
        let redirect = RedirectUrl::new(format!("https://{host}{CALLBACK}"))
            .map_err(|error| failed("create the redirect URL", &error))?;

        let transport = Transport::new(issuer.url(), &provider.roots)?;
        let metadata = CoreProviderMetadata::discover_async(issuer, &transport)
            .await
            .map_err(|error| failed("read the provider's settings", &error))?;
        transport.check(metadata.authorization_endpoint().url())?;

        // The header is the standard's default, but providers disagree about its encoding.
        let offers = |method| {
            metadata
                .token_endpoint_auth_methods_supported()
                .is_some_and(|all| all.contains(&method))
        };
        let secret = &provider.client_secret.0;
        let is_plain = secret
            .bytes()
            .chain(provider.client_id.bytes())
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte));
        let prefers_body = offers(CoreClientAuthMethod::ClientSecretPost)
            && !(is_plain && offers(CoreClientAuthMethod::ClientSecretBasic));

        let algorithms = metadata.id_token_signing_alg_values_supported().clone();
        let client = CoreClient::from_provider_metadata(
            metadata,
            ClientId::new(provider.client_id.clone()),
            Some(ClientSecret::new(secret.clone())),
        );
        Ok(Self {
            provider,
            transport,
            client: client.set_redirect_uri(redirect),
            algorithms,
            prefers_body,
        })
    }

    /// Returns the provider's page at which the person signs in.
    pub fn url(&self, attempt: Attempt<'_>) -> String {
        let (state, nonce) = (
            CsrfToken::new(attempt.state.to_owned()),
            Nonce::new(attempt.nonce.to_owned()),
        );
        let verifier = PkceCodeVerifier::new(attempt.verifier.to_owned());
        let request = self
            .client
            .authorize_url(
                CoreAuthenticationFlow::AuthorizationCode,
                || state,
                || nonce,
            )
            .add_scope(Scope::new("email".to_owned()))
            .add_scopes(self.provider.scopes.iter().cloned().map(Scope::new))
            .set_pkce_challenge(PkceCodeChallenge::from_code_verifier_sha256(&verifier));
        request.url().0.into()
    }

    /// Fails if the provider rejects the client's ID or secret. It finds out by redeeming a code
    /// that does not exist, so a provider that checks the code first reveals nothing.
    pub async fn check_client(&self) -> Result<(), OidcError> {
        match self.redeem("unknown", &"0".repeat(64)).await {
            Err(error @ OidcError::Provider(_)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Returns the provider's tokens. The settings list the methods of the server, which may hold
    /// this client to one of them, so a rejected client tries the other.
    async fn redeem(&self, code: &str, verifier: &str) -> Result<Value, OidcError> {
        for in_body in [self.prefers_body, !self.prefers_body] {
            let (status, answer) = self.request_tokens(code, verifier, in_body).await?;
            let Some(error) = answer["error"].as_str() else {
                return if status.is_success() {
                    Ok(answer)
                } else {
                    Err(OidcError::Refused(format!(
                        "the provider has answered the code with status {status}"
                    )))
                };
            };

            // Gitea has one error for a wrong secret and a wrong code.
            let text = answer["error_description"].as_str().unwrap_or_default();
            let names_secret = text.contains("secret") || text.contains("credentials");
            if error != "invalid_client" && !(error == "unauthorized_client" && names_secret) {
                return Err(OidcError::Refused(format!(
                    "the provider has rejected the code ({error:.50}). A code works only once: sign in again"
                )));
            }
        }
        Err(OidcError::Provider(
            "the provider has rejected the client ID or the client secret".to_owned(),
        ))
    }

    async fn request_tokens(
        &self,
        code: &str,
        verifier: &str,
        in_body: bool,
    ) -> Result<(StatusCode, Value), OidcError> {
        let (Some(url), Some(redirect)) = (self.client.token_uri(), self.client.redirect_uri())
        else {
            return Err(OidcError::Provider(
                "the provider's settings have no token endpoint".to_owned(),
            ));
        };
        let (id, secret) = (&self.provider.client_id, &self.provider.client_secret.0);
        let mut request =
            Request::post(url.as_str()).header(CONTENT_TYPE, "application/x-www-form-urlencoded");
        let mut form = vec![
            ("grant_type", "authorization_code"),
            ("code", code),
            ("code_verifier", verifier),
            ("redirect_uri", redirect.as_str()),
        ];
        if in_body {
            form.extend([
                ("client_id", id.as_str()),
                ("client_secret", secret.as_str()),
            ]);
        } else {
            // RFC 6749, section 2.3.1.
            let encoded = |text: &String| {
                form_urlencoded::byte_serialize(text.as_bytes()).collect::<String>()
            };
            let login = STANDARD.encode([id, secret].map(encoded).join(":"));
            request = request.header(AUTHORIZATION, format!("Basic {login}"));
        }
        let body = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(form)
            .finish();
        self.fetch(request, body).await
    }

    /// The result is `Null` unless the response has JSON. The parser's error may quote a token.
    async fn fetch(
        &self,
        request: http::request::Builder,
        body: String,
    ) -> Result<(StatusCode, Value), OidcError> {
        let request = request
            .header(ACCEPT, "application/json")
            .body(body.into_bytes());
        let request =
            request.map_err(|error| failed("create a request to the provider", &error))?;
        let response = self.transport.send(request).await?;
        let answer = serde_json::from_slice(response.body()).unwrap_or_default();
        Ok((response.status(), answer))
    }

    /// Redeems `code`, and verifies the ID token. The caller has compared the state.
    pub async fn finish(&self, attempt: Attempt<'_>, code: &str) -> Result<Account, OidcError> {
        let tokens = self.redeem(code, attempt.verifier).await?;
        let token = self
            .verify(
                tokens["id_token"].as_str().unwrap_or_default(),
                attempt.nonce,
            )
            .map_err(|reason| OidcError::Refused(format!("the ID token is not valid: {reason}")))?;

        let (mut user_info, groups) = (Value::Null, &self.provider.groups_claim);
        if claims::is_incomplete(&token, groups)
            && let Some((url, access)) = self
                .client
                .user_info_url()
                .zip(tokens["access_token"].as_str())
        {
            let request =
                Request::get(url.as_str()).header(AUTHORIZATION, format!("Bearer {access}"));
            let status;
            (status, user_info) = self.fetch(request, String::new()).await?;
            // OpenID Connect Core, section 5.3.2.
            if !status.is_success() || user_info["sub"] != token["sub"] {
                return Err(OidcError::Provider(format!(
                    "failed to read the user's information: the response, with status {status}, lacks the subject of the ID token"
                )));
            }
        }
        claims::account(&token, &user_info, groups)
    }

    /// Returns the claims of a valid ID token.
    ///
    /// The library refuses a token if any standard claim has an unexpected type, such as a postal
    /// address that is a list. So it validates only the [`PROTOCOL_CLAIMS`], and the signature is
    /// checked against the original text.
    fn verify(&self, text: &str, nonce: &str) -> Result<Value, String> {
        let [header, payload, signature] = text.split('.').collect::<Vec<_>>()[..] else {
            return Err("the provider has sent none".to_owned());
        };
        let decode = |part| {
            URL_SAFE_NO_PAD
                .decode(str::trim_end_matches(part, '='))
                .unwrap_or_default()
        };
        let all: Map<String, Value> =
            serde_json::from_slice(&decode(payload)).map_err(|_| "it has no claims")?;
        let mut used = all.clone();
        used.retain(|name, _| PROTOCOL_CLAIMS.contains(&name.as_str()));
        let used = URL_SAFE_NO_PAD.encode(Value::Object(used).to_string());
        let token: CoreIdToken = format!("{header}.{used}.{signature}")
            .parse()
            .map_err(|error| cause(&error))?;

        // Keycloak can add audiences. The token must then name this client as its recipient.
        let verifier = self
            .client
            .id_token_verifier()
            .set_other_audience_verifier_fn(|_| true);
        let algorithm = token.signing_alg().map_err(|error| cause(&error))?;
        if !self.algorithms.contains(algorithm) {
            return Err(
                "its signature has an algorithm that the provider's settings do not list"
                    .to_owned(),
            );
        }
        let key = if algorithm.uses_shared_secret() {
            &CoreJsonWebKey::new_symmetric(self.provider.client_secret.0.clone().into_bytes())
        } else {
            token
                .signing_key(&verifier)
                .map_err(|error| cause(&error))?
        };
        key.verify_signature(
            algorithm,
            format!("{header}.{payload}").as_bytes(),
            &decode(signature),
        )
        .map_err(|error| cause(&error))?;

        let verifier = verifier.clone().insecure_disable_signature_check();
        let verified = token
            .claims(&verifier, &Nonce::new(nonce.to_owned()))
            .map_err(|error| cause(&error))?;
        if !verified.authorized_party().map_or_else(
            || verified.audiences().len() == 1,
            |party| **party == self.provider.client_id,
        ) {
            return Err("its audience includes another client".to_owned());
        }
        Ok(Value::Object(all))
    }
}
