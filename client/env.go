package client

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"strings"
)

// DialEnv is like Dial, but reads the same environment variables as the chorale command:
//
//	CHORALE_ADDR         addresses, separated by commas; the default is 127.0.0.1:7070
//	CHORALE_TOKEN        Options.Token
//	CHORALE_TOKEN_FILE   the path for TokenFile, if CHORALE_TOKEN isn't set
//	CHORALE_TLS_CA       TLSFiles.CA; it turns on TLS
//	CHORALE_TLS_CERT     TLSFiles.Cert
//	CHORALE_TLS_KEY      TLSFiles.Key
//
// Options.Token, Options.TokenSource and Options.TLS take precedence if they are set. If Options.TLS has a client
// certificate, the variables for tokens are ignored, too. DialEnv doesn't read the contexts that the command has saved.
// Its errors are ErrInvalid.
func DialEnv(o Options) (*Client, error) {
	hasCertificate := o.TLS != nil && (len(o.TLS.Certificates) > 0 || o.TLS.GetClientCertificate != nil)
	if o.Token == "" && o.TokenSource == nil && !hasCertificate {
		o.Token = strings.TrimSpace(os.Getenv("CHORALE_TOKEN"))
		if path := os.Getenv("CHORALE_TOKEN_FILE"); path != "" && o.Token == "" {
			o.TokenSource = TokenFile(path)
		}
	}

	files := TLSFiles{
		CA: os.Getenv("CHORALE_TLS_CA"), Cert: os.Getenv("CHORALE_TLS_CERT"), Key: os.Getenv("CHORALE_TLS_KEY"),
	}
	switch {
	case o.TLS != nil || files == TLSFiles{}:
	case files.CA == "" || (files.Cert == "") != (files.Key == ""):
		return nil, invalid{errors.New("a client certificate needs CHORALE_TLS_CERT, CHORALE_TLS_KEY and CHORALE_TLS_CA")}
	default:
		var err error
		o.TLS, err = files.Config()
		if err != nil {
			return nil, fmt.Errorf("the files in CHORALE_TLS_CA, CHORALE_TLS_CERT and CHORALE_TLS_KEY: %w", err)
		}
	}

	list := cmp.Or(os.Getenv("CHORALE_ADDR"), "127.0.0.1:7070")
	return Dial(strings.Fields(strings.ReplaceAll(list, ",", " ")), o)
}
