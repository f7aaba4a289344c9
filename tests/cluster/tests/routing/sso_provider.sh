# Writes an OpenID Connect provider for BusyBox's httpd into ./provider. It logs everybody in as
# Ann, and accepts each refresh token once. /count is the number of tokens that it has issued.
# shellcheck shell=bash
set -euo pipefail
mkdir -p provider/{.well-known,cgi-bin}
cd provider

encode() { base64 -w0 | tr '+/' '-_' | tr -d =; }

openssl genrsa -out key 2048
modulus=$(openssl rsa -in key -noout -modulus | cut -d= -f2 | basenc --base16 -d | encode)
printf '{"keys": [{"kty": "RSA", "e": "AQAB", "n": "%s"}]}' "$modulus" >keys

claims='{"iss": "http://provider", "aud": "app", "sub": "ann", "email": "ann@example.test", "exp": 4000000000}'
signed=$(printf '{"alg": "RS256"}' | encode).$(printf %s "$claims" | encode)
echo "$signed.$(printf %s "$signed" | openssl dgst -sha256 -sign key | encode)" >identity

# A token of this size needs two cookies.
head -c 2100 /dev/urandom | encode >access
echo 0 >count

cat >.well-known/openid-configuration <<'END'
{
  "issuer": "http://provider",
  "authorization_endpoint": "http://provider.test/cgi-bin/authorize",
  "token_endpoint": "http://provider/cgi-bin/token",
  "jwks_uri": "http://provider/keys"
}
END

cat >cgi-bin/authorize <<'END'
#!/bin/sh
parameter() { echo "$QUERY_STRING" | tr '&' '\n' | sed -n "s/^$1=//p"; }
printf 'HTTP/1.0 302 Found\r\nLocation: %s?code=1&state=%s\r\n\r\n' "$(httpd -d "$(parameter redirect_uri)")" "$(parameter state)"
END

cat >cgi-bin/token <<'END'
#!/bin/sh
cd /provider
count=$(cat count)
case $(head -c "$CONTENT_LENGTH") in
*grant_type=authorization_code* | *refresh_token=r${count}r*) echo $((count + 1)) >count ;;
*) exec printf 'HTTP/1.0 400 Bad Request\r\nContent-Type: application/json\r\n\r\n{"error": "invalid_grant"}' ;;
esac
printf 'Content-Type: application/json\r\n\r\n'
printf '{"token_type": "Bearer", "expires_in": 3600, "access_token": "%s", "id_token": "%s", "refresh_token": "r%sr"}' \
    "$(cat access)" "$(cat identity)" "$(cat count)"
END
chmod +x cgi-bin/*
