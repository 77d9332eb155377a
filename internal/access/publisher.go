package access

import "fmt"

// Publisher returns the text that names the caller in its messages. The token's ID makes it unique within the cluster,
// because a name can be used again. A person's subject is unique by itself. The text stays the same when the token is
// rotated, and must not change between versions.
//
// The leader can write it into the header chorale-publisher, so stored messages keep it. Root is the token of the
// nodes. All certificates of a fleet share one token, so the certificate's common name tells them apart.
func (t *Token) Publisher() string {
	switch {
	case t == Root:
		return "root"
	case t.person != nil: // its tokens change with its groups
		return "oidc:" + t.Subject()
	case t.commonName != "":
		return fmt.Sprintf("fleet:%d:%s", t.ID, t.commonName)
	}
	return fmt.Sprintf("token:%d:%s", t.ID, t.Name)
}
