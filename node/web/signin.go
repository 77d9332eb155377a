package web

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"net/http"
	"time"

	"chorale/node/service"
	"chorale/node/service/openid"
)

// This file gives browsers their sessions, in a cookie, because EventSource can't send an Authorization header. To sign
// in, a page exchanges a token for a session. To log in, the user first gets that token at an OpenID Connect provider.

const (
	// cookieName is the cookie with the secret of a session. Programs behind a proxy put a token into it instead.
	cookieName = "chorale_token"
	// loginCookie has openid.Login.Secret while the user is at the provider, for at most loginLimit.
	loginCookie, loginLimit = "chorale_login", 15 * time.Minute
	maxSignInBytes          = openid.MaxJWTBytes + 2<<10
	maxSignInFields         = 8
)

// cookie has no path, so the browser uses the directory of /v1/session. That is also right if a proxy adds a prefix.
// An empty value clears the cookie.
func (x *exchange) cookie(name, value string) *http.Cookie {
	c := &http.Cookie{
		Name: name, Value: value, HttpOnly: true, SameSite: http.SameSiteStrictMode, Secure: x.clientUsesTLS(),
	}
	if value == "" {
		c.MaxAge = -1
	}
	return c
}

// sessionHeader lets a page make sure that it still has the session with which it began. A browser has one cookie for
// all ports of a host, so a sign-in at another node can give a page other rights without its knowledge. GET /v1/session
// answers with this header, and a request that sends it back is refused if the cookie has changed.
const sessionHeader = "Chorale-Session"

// sessionTag identifies the request's cookie, or its absence, without revealing the secret to scripts.
func sessionTag(r *http.Request) string {
	secret := ""
	if cookie, err := r.Cookie(cookieName); err == nil {
		secret = cookie.Value
	}
	sum := sha256.Sum256([]byte(sessionHeader + secret))
	return hex.EncodeToString(sum[:8])
}

// checkSession refuses a request that expects another session than its cookie has.
func (x *exchange) checkSession() error {
	if expected := x.r.Header.Get(sessionHeader); expected == "" || expected == sessionTag(x.r) {
		return nil
	}
	return refuse(http.StatusUnauthorized, "SESSION_CHANGED",
		"nothing was done, because another page of this browser has signed in or out: check whose rights you have now")
}

// decodeSecrets reads a body that has secrets. It reports whether the body is well-formed, because the decoder's error
// could quote them.
func (x *exchange) decodeSecrets(into any) (ok bool, err error) {
	body, err := x.body(maxSignInBytes)
	return err == nil && checkFields(body, maxSignInFields) == nil && strictDecoder(body).Decode(into) == nil, err
}

func (x *exchange) signIn() error {
	var in struct{ Token string }
	if ok, err := x.decodeSecrets(&in); err != nil {
		return err
	} else if !ok || in.Token == "" {
		return invalid(`the body has no usable token: send {"token":"SECRET"}`)
	} else if x.cookie(cookieName, in.Token).Valid() != nil {
		return invalid("this isn't a token, because it has characters that no token has: copy the secret again")
	}
	return x.beginSession(in.Token, &service.SignInRequest{})
}

// beginSession puts a new session for a token into the cookie.
func (x *exchange) beginSession(token string, q *service.SignInRequest) (err error) {
	ctx, cancel := context.WithTimeout(x.context(), callLimit)
	defer cancel()

	credentials := credentialsOf(x.r)
	credentials.Authorization = "Bearer " + token
	x.caller, err = x.Service.Authenticate(ctx, credentials, service.SignIn)
	if err != nil {
		return err
	}

	signedIn, err := service.SignIn.Do(ctx, x.caller, q)
	if err != nil {
		return err
	}
	http.SetCookie(x.w, x.cookie(cookieName, signedIn.Secret))
	return x.done(nil, nil)
}

// signOut clears the cookie even if the session can't be ended, so that the next user of the browser doesn't get it.
func (x *exchange) signOut() error {
	http.SetCookie(x.w, x.cookie(cookieName, ""))
	if _, err := x.r.Cookie(cookieName); err != nil {
		return x.done(nil, nil)
	}

	x.r = x.r.Clone(x.r.Context())
	x.r.Header.Del("Authorization") // it would take precedence over the cookie
	err := x.authenticate(service.SignOut)
	if err == nil {
		_, err = unary(x, service.SignOut, &struct{}{})
	}
	if err == nil || toProblem(err).status == http.StatusUnauthorized { // the session has ended before
		return x.done(nil, nil)
	}
	return refuse(http.StatusServiceUnavailable, "UNAVAILABLE",
		"this browser has forgotten the session, but a copy of its cookie may work until the session expires: %s",
		toProblem(err).Message)
}

// describeLogin tells a page whether it can offer a login.
func (x *exchange) describeLogin() error {
	issuer := ""
	if x.Provider != nil {
		issuer = x.Provider.Issuer()
	}
	return x.replyJSON(http.StatusOK, map[string]string{"issuer": issuer})
}

// login begins a login, or finishes it if the body has a code. The page names its own URL as the redirect URI, because
// a node behind a proxy doesn't know it. That is safe, because the provider only accepts the URIs that are registered.
func (x *exchange) login() error {
	if x.Provider == nil {
		return refuse(http.StatusNotFound, "NOT_FOUND",
			"this node has no OpenID Connect provider: sign in with a token, or start the node with --oidc-issuer")
	}

	var in struct {
		RedirectURI string `json:"redirect_uri"`
		Code, State string
	}
	if ok, err := x.decodeSecrets(&in); err != nil {
		return err
	} else if !ok || in.RedirectURI == "" {
		return invalid(`the body has no redirect_uri: send {"redirect_uri":"URL"}, and later also "code" and "state"`)
	}
	if in.Code == "" {
		return x.beginLogin(in.RedirectURI)
	}

	login := openid.Login{RedirectURI: in.RedirectURI, From: x.r.RemoteAddr}
	if cookie, err := x.r.Cookie(loginCookie); err == nil {
		login.Secret = cookie.Value
	}
	idToken, err := x.Provider.FinishLogin(x.r.Context(), login, in.State, in.Code)
	if err != nil {
		return service.ProviderError(err)
	}

	http.SetCookie(x.w, x.cookie(loginCookie, ""))
	// Login lets the session outlast the ID token. With any other JWT it can't, so that a stolen one can't be extended.
	return x.beginSession(idToken, &service.SignInRequest{Login: true})
}

func (x *exchange) beginLogin(redirectURI string) error {
	login, page, err := x.Provider.BeginLogin(x.r.Context(), redirectURI)
	if err != nil {
		return service.ProviderError(err)
	}

	cookie := x.cookie(loginCookie, login.Secret)
	cookie.MaxAge = int(loginLimit.Seconds())
	http.SetCookie(x.w, cookie)
	return x.replyJSON(http.StatusOK, map[string]string{"url": page})
}
