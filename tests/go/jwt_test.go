package contract

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	cryptorand "crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
)

// signer is a pair of keys in files as openssl writes them, and what a third
// party signs with.
type signer struct {
	method          string
	key             any
	public, private string // files; no public one for a shared secret
}

func newSigner(t *testing.T, method string) signer {
	t.Helper()
	folder := t.TempDir()
	write := func(name, kind string, der []byte) string {
		path := filepath.Join(folder, name)
		must(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
		return path
	}
	var key crypto.Signer
	var private string
	var err error
	switch method[:2] {
	case "HS":
		path := filepath.Join(folder, "secret")
		secret := []byte(cryptorand.Text() + "\n")
		must(t, os.WriteFile(path, secret, 0o600))
		return signer{method: method, key: secret, private: path}
	case "RS", "PS":
		key, err = rsa.GenerateKey(cryptorand.Reader, 2048)
		must(t, err)
		private = write("private.pem", "RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(key.(*rsa.PrivateKey)))
	case "ES":
		curve := map[string]elliptic.Curve{"ES256": elliptic.P256(), "ES384": elliptic.P384(), "ES512": elliptic.P521()}[method]
		key, err = ecdsa.GenerateKey(curve, cryptorand.Reader)
		must(t, err)
		der, err := x509.MarshalECPrivateKey(key.(*ecdsa.PrivateKey))
		must(t, err)
		private = write("private.pem", "EC PRIVATE KEY", der)
	default:
		_, key, err = ed25519.GenerateKey(cryptorand.Reader)
		must(t, err)
		der, err := x509.MarshalPKCS8PrivateKey(key)
		must(t, err)
		private = write("private.pem", "PRIVATE KEY", der)
	}
	if method == "RS512" {
		public := write("public.pem", "RSA PUBLIC KEY", x509.MarshalPKCS1PublicKey(key.Public().(*rsa.PublicKey)))
		return signer{method: method, key: key, private: private, public: public}
	}
	der, err := x509.MarshalPKIXPublicKey(key.Public())
	must(t, err)
	return signer{method: method, key: key, private: private, public: write("public.pem", "PUBLIC KEY", der)}
}

func (k signer) sign(t *testing.T, claims jwt.MapClaims) string {
	t.Helper()
	token, err := jwt.NewWithClaims(jwt.GetSigningMethod(k.method), claims).SignedString(k.key)
	must(t, err)
	return token
}

// TestJwt has users log in for signed tokens, and takes those of a third party.
func TestJwt(t *testing.T) {
	for _, method := range []string{"RS256", "RS512", "PS256", "PS384", "ES256", "ES384", "ES512", "EdDSA", "HS256", "HS512"} {
		t.Run(method, func(t *testing.T) {
			keys := newSigner(t, method)
			s := start(t, "--bcrypt-cost=4", "--auth-token=jwt,pub-key="+keys.public+",priv-key="+keys.private+",sign-method="+method+",ttl=1m")
			check(t, s, users)
			ada, root := s.login("ada", "a"), s.login("root", "r")
			claims := jwt.MapClaims{}
			parsed, err := jwt.ParseWithClaims(ada.token, claims, func(*jwt.Token) (any, error) {
				if key, ok := keys.key.(crypto.Signer); ok {
					return key.Public(), nil
				}
				return keys.key, nil
			})
			must(t, err)
			end, err := claims.GetExpirationTime()
			must(t, err)
			left := time.Until(end.Time)
			if parsed.Method.Alg() != method || claims["username"] != "ada" || claims["revision"] != 13.0 || left < 30*time.Second || left > time.Minute {
				t.Errorf("a token by %s of %v with %v left", parsed.Method.Alg(), claims, left)
			}

			may := []step{
				{name: "what one may", call: "Range", req: `key:"a"`, want: `@4 kvs=[a=1/2.2.1] count=1`},
				{name: "what one may not", call: "Range", req: `key:"d"`, want: denied},
			}
			check(t, ada, may)
			later := time.Now().Add(time.Hour).Unix()
			check(t, s.as(keys.sign(t, jwt.MapClaims{"username": "ada", "revision": 13, "exp": later})), may)
			check(t, s.as("Bearer "+keys.sign(t, jwt.MapClaims{"username": "ada", "revision": 13.0})), may)

			past := time.Now().Add(-time.Second).Unix()
			other := newSigner(t, method)
			wrong := map[string]string{
				"over":        keys.sign(t, jwt.MapClaims{"username": "ada", "revision": 13, "exp": past}),
				"not yet":     keys.sign(t, jwt.MapClaims{"username": "ada", "revision": 13, "nbf": later}),
				"another key": other.sign(t, jwt.MapClaims{"username": "ada", "revision": 13, "exp": later}),
				"no user":     keys.sign(t, jwt.MapClaims{"revision": 13, "exp": later}),
				"no revision": keys.sign(t, jwt.MapClaims{"username": "ada", "exp": later}),
				"cut short":   ada.token[:len(ada.token)-4],
				"no token":    "nonsense.1",
			}
			none, err := jwt.NewWithClaims(jwt.SigningMethodNone, jwt.MapClaims{"username": "root", "revision": 13}).SignedString(jwt.UnsafeAllowNoneSignatureType)
			must(t, err)
			wrong["no signature"] = none
			for name, token := range wrong {
				check(t, s.as(token), []step{{name: name, call: "Range", req: `key:"a"`, want: badToken}})
			}
			check(t, s.as(keys.sign(t, jwt.MapClaims{"username": "none", "revision": 13, "exp": later})), []step{
				{name: "a user that there is not", call: "Range", req: `key:"a"`, want: denied},
			})
			check(t, s.as(keys.sign(t, jwt.MapClaims{"username": "ada", "revision": 0, "exp": later})), []step{
				{name: "the revision of no user", call: "Range", req: `key:"a"`, want: noUser},
			})
			check(t, s.as(keys.sign(t, jwt.MapClaims{"username": "ada", "revision": 99, "exp": later})), []step{
				{name: "a revision to come", call: "Range", req: `key:"a"`, want: oldRevision},
			})

			check(t, root, []step{{call: "RoleAdd", req: `name:"more"`, want: `@4`}})
			check(t, ada, []step{{name: "any change ends a token", call: "Range", req: `key:"a"`, want: oldRevision}})
			check(t, s.login("ada", "a"), may)
		})
	}
}

// TestJwtVerifier has the public key alone: others make the tokens.
func TestJwtVerifier(t *testing.T) {
	keys := newSigner(t, "ES256")
	s := start(t, "--bcrypt-cost=4", "--auth-token=jwt,pub-key="+keys.public+",sign-method=ES256")
	check(t, s, users)
	check(t, s, []step{
		{call: "Authenticate", req: `name:"ada" password:"x"`, want: authFailed},
		{call: "Authenticate", req: `name:"ada" password:"a"`, want: `Unknown: auth: token signing attempted with verify-only key`},
	})
	check(t, s.as(keys.sign(t, jwt.MapClaims{"username": "ada", "revision": 13})), []step{
		{call: "Range", req: `key:"a"`, want: `@4 kvs=[a=1/2.2.1] count=1`},
	})
}

// TestJwtRefused starts nothing with keys that are of no use.
func TestJwtRefused(t *testing.T) {
	t.Parallel()
	one, other, long := newSigner(t, "ES256"), newSigner(t, "ES256"), newSigner(t, "RS256")
	for _, options := range []string{
		"", "sign-method=ES256", "sign-method=XX256,priv-key=" + one.private, "priv-key=" + one.private,
		"sign-method=ES256,priv-key=" + one.private + ",pub-key=" + other.public,
		"sign-method=ES256,priv-key=/no/such/file", "sign-method=ES256,priv-key=" + one.public,
		"sign-method=ES256,priv-key=" + long.private, "sign-method=HS256,pub-key=" + one.public,
		"sign-method=ES256,priv-key=" + one.private + ",ttl=long", "sign-method=ES256,priv-key=" + one.private + ",sign-method=ES256",
	} {
		s := newServer(t, executable, "judged", []string{strings.TrimSuffix("--auth-token=jwt,"+options, ",")})
		s.cluster = "judged=http://" + s.peer
		s.launch()
		select {
		case <-s.exited:
		case <-s.log.ready:
			t.Errorf("it serves with %q", options)
		case <-time.After(30 * time.Second):
			t.Errorf("it neither serves nor ends with %q", options)
		}
		s.kill()
	}
}
