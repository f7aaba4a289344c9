//! The two steps of a sign-in.

use openidconnect::{
    AdditionalClaims, AuthType, AuthorizationCode, ClientId, ClientSecret, CsrfToken,
    EndpointMaybeSet, EndpointNotSet, EndpointSet, IdToken, IssuerUrl, Nonce, OAuth2TokenResponse,
    PkceCodeChallenge, PkceCodeVerifier, RedirectUrl, RequestTokenError, Scope, TokenResponse,
    UserInfoClaims,
    core::{
        CoreAuthenticationFlow, CoreClient, CoreClientAuthMethod, CoreGenderClaim,
        CoreJweContentEncryptionAlgorithm, CoreJwsSigningAlgorithm, CoreProviderMetadata,
        CoreTokenResponse,
    },
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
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
type Token = IdToken<
    OtherClaims,
    CoreGenderClaim,
    CoreJweContentEncryptionAlgorithm,
    CoreJwsSigningAlgorithm,
>;

#[derive(Debug, Serialize, Deserialize)]
struct OtherClaims(Map<String, Value>);

impl AdditionalClaims for OtherClaims {}

pub struct Flow<'a> {
    provider: &'a Provider,
    transport: Transport,
    client: Client,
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
        let method = if offers(CoreClientAuthMethod::ClientSecretPost)
            && !(is_plain && offers(CoreClientAuthMethod::ClientSecretBasic))
        {
            AuthType::RequestBody
        } else {
            AuthType::BasicAuth
        };

        let client = CoreClient::from_provider_metadata(
            metadata,
            ClientId::new(provider.client_id.clone()),
            Some(ClientSecret::new(secret.clone())),
        );
        Ok(Self {
            provider,
            transport,
            client: client.set_redirect_uri(redirect).set_auth_type(method),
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

    async fn redeem(&self, code: &str, verifier: &str) -> Result<CoreTokenResponse, OidcError> {
        let request = self
            .client
            .exchange_code(AuthorizationCode::new(code.to_owned()))
            .map_err(|error| failed("redeem the code", &error))?;
        let request = request.set_pkce_verifier(PkceCodeVerifier::new(verifier.to_owned()));
        request
            .request_async(&self.transport)
            .await
            .map_err(|error| match error {
                RequestTokenError::Request(error) => error,
                RequestTokenError::ServerResponse(response) => {
                    let code: &str = response.error().as_ref();
                    // Gitea has one error for a wrong secret and a wrong code.
                    let names_secret = response.error_description().is_some_and(|text| {
                        text.contains("secret") || text.contains("credentials")
                    });
                    if code == "invalid_client" || (code == "unauthorized_client" && names_secret) {
                        OidcError::Provider(
                            "the provider has rejected the client ID or the client secret"
                                .to_owned(),
                        )
                    } else {
                        OidcError::Refused(format!(
                            "the provider has rejected the code ({code:.50}). A code works only once: sign in again"
                        ))
                    }
                }
                // The parser's error may quote a token.
                _ => OidcError::Refused("the provider's response has no valid ID token".to_owned()),
            })
    }

    /// Redeems `code`, and verifies the ID token. The caller has compared the state.
    pub async fn finish(&self, attempt: Attempt<'_>, code: &str) -> Result<Account, OidcError> {
        let response = self.redeem(code, attempt.verifier).await?;
        let invalid =
            |reason: &str| OidcError::Refused(format!("the ID token is not valid: {reason}"));
        let token = response
            .id_token()
            .and_then(|token| token.to_string().parse::<Token>().ok());
        let token = token.ok_or_else(|| invalid("the provider has sent none"))?;

        // Keycloak can add audiences. The token must then name this client as its recipient.
        let verifier = self
            .client
            .id_token_verifier()
            .set_other_audience_verifier_fn(|_| true);
        let verified = token
            .claims(&verifier, &Nonce::new(attempt.nonce.to_owned()))
            .map_err(|error| invalid(&cause(&error)))?;
        if !verified.authorized_party().map_or_else(
            || verified.audiences().len() == 1,
            |party| **party == self.provider.client_id,
        ) {
            return Err(invalid("its audience includes another client"));
        }

        let (token, mut user_info, groups) =
            (json!(verified), Value::Null, &self.provider.groups_claim);
        if claims::is_incomplete(&token, groups)
            && let Ok(request) = self.client.user_info(
                response.access_token().clone(),
                Some(verified.subject().clone()),
            )
        {
            let found: UserInfoClaims<OtherClaims, CoreGenderClaim> = request
                .request_async(&self.transport)
                .await
                .map_err(|error| failed("read the user's information", &error))?;
            user_info = json!(found);
        }
        claims::account(&token, &user_info, groups)
    }
}
