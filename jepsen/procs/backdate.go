package procs

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"time"

	"chorale/internal/certs"
)

// certsValidFor is how far the validity of the certificates reaches into the future, and also into the past. The fault
// clock shifts a node's time by up to 50 years. If that made TLS cut the node off, its wrong time could do no harm, and
// the fault would test nothing.
const certsValidFor = 51 * 365 * 24 * time.Hour

// backdate returns a certificate of the nodes' CA in dir, or that of the CA itself, with an earlier start.
func backdate(dir certs.Dir, pair certs.Pair) ([]byte, error) {
	files := dir.Files(certs.CAName)
	ca, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	if err != nil {
		return nil, err
	}
	own, err := tls.X509KeyPair(pair.Cert, pair.Key)
	if err != nil {
		return nil, err
	}

	own.Leaf.NotBefore = time.Now().Add(-certsValidFor)
	der, err := x509.CreateCertificate(rand.Reader, own.Leaf, ca.Leaf, own.Leaf.PublicKey, ca.PrivateKey)
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}), err
}
