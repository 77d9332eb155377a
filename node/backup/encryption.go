package backup

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"hash"
	"io"
	"io/fs"
	"path"
	"slices"
	"strings"

	"chorale/internal/disk"
	"chorale/segments"

	"filippo.io/age"
)

// This file encrypts backups with age, one file at a time. In age's terms, a recipient is a public key, and an
// identity is a secret key. Taking a backup needs only recipients. Verifying and restoring it need an identity.

const (
	// maxRecipients keeps the description and the header of each file small.
	maxRecipients = 32
	// shownKeyBytes is how much of a public key the description has. That identifies the key, but isn't enough to encrypt
	// a forged backup to it.
	shownKeyBytes = 20
	// sumSuffix ends the name of the file with the checksum of an encrypted data file.
	sumSuffix = ".sha256"
	// encryptedSuffix is the pattern for what encryption adds to the name of a file.
	encryptedSuffix = `\.[0-9a-f]{16}\.age`
)

var (
	// ErrKey means that the identities don't fit the backup: none is that of a recipient, or the backup isn't encrypted.
	ErrKey = errors.New("wrong key")

	errUndecryptable = errors.New("it can't be decrypted, so it was changed, cut off or replaced")
)

// Encryption says to which keys the state and the data files of a backup are encrypted. A nil *Encryption stands for a
// backup in clear text. The keys are public, so that the machine that takes backups can't read the old ones.
type Encryption struct {
	// ID is a hash of all recipients. It is part of each file's name, so a backup to other recipients reuses no file.
	ID string `json:"id"`
	// Recipients has the beginning of each public key, sorted.
	Recipients []string `json:"recipients"`
}

// ParseRecipient parses a public key of age. The error doesn't contain the text, which may be a secret key.
func ParseRecipient(text string) (age.Recipient, error) {
	if strings.HasPrefix(strings.ToUpper(text), "AGE-SECRET-KEY-") {
		return nil, errors.New("this is a secret key: give its public key, which age-keygen -y prints")
	}
	//lint:ignore SA1019 Users have X25519 keys. This function takes those, and post-quantum ones too.
	list, err := age.ParseRecipients(strings.NewReader(text))
	if err != nil || len(list) != 1 {
		return nil, errors.New("want a complete public key from age-keygen, which begins with age1: " +
			"SSH keys, plugins and passphrases aren't supported")
	}
	return list[0], nil
}

// encryptionFor returns nil if there are no recipients.
func encryptionFor(recipients []age.Recipient) (*Encryption, error) {
	if len(recipients) == 0 {
		return nil, nil
	} else if len(recipients) > maxRecipients {
		return nil, fmt.Errorf("%d recipients: at most %d are allowed", len(recipients), maxRecipients)
	}
	if _, err := age.Encrypt(io.Discard, recipients...); err != nil { // such as a mix of post-quantum and other keys
		return nil, fmt.Errorf("can't encrypt to these recipients: %w", err)
	}

	var keys []string
	for _, r := range recipients {
		key, ok := r.(fmt.Stringer)
		if !ok {
			return nil, fmt.Errorf("a recipient of type %T isn't supported", r)
		}
		keys = append(keys, key.String())
	}
	slices.Sort(keys)
	keys = slices.Compact(keys)

	sum := sha256.Sum256([]byte(strings.Join(keys, "\n")))
	e := &Encryption{ID: hex.EncodeToString(sum[:8])}
	for _, key := range keys {
		e.Recipients = append(e.Recipients, shown(key))
	}
	return e, nil
}

func shown(publicKey string) string { return publicKey[:min(len(publicKey), shownKeyBytes)] }

// String lists the recipients.
func (e *Encryption) String() string { return strings.Join(e.Recipients, "…, ") + "…" }

// fileName returns the name that a file has in the backup.
func (e *Encryption) fileName(name string) string {
	if e == nil {
		return name
	}
	return name + "." + e.ID + ".age"
}

// checkIdentities returns ErrKey unless the identities fit the backup. After it, a failure to decrypt means damage.
func (e *Encryption) checkIdentities(identities []age.Identity) error {
	switch {
	case e == nil && len(identities) == 0:
		return nil
	case e == nil: // someone may have replaced the backup
		return fmt.Errorf("%w: the backup isn't encrypted: if you expect that, leave out --identity", ErrKey)
	case len(identities) == 0:
		return fmt.Errorf("%w: the backup is encrypted to %s: name the file with a secret key in --identity", ErrKey, e)
	}

	var own Encryption
	for _, identity := range identities {
		var key string
		switch identity := identity.(type) {
		case *age.X25519Identity:
			key = shown(identity.Recipient().String())
		case *age.HybridIdentity:
			key = shown(identity.Recipient().String())
		}
		if slices.Contains(e.Recipients, key) {
			return nil
		}
		own.Recipients = append(own.Recipients, key)
	}
	return fmt.Errorf("%w: the backup is encrypted to %s, but --identity has the secret key of %s: name another file",
		ErrKey, e, &own)
}

// readFile passes the content of a file to the callback. It decrypts the file if there are identities.
func readFile(fsys disk.FS, name string, identities []age.Identity, read func(io.Reader) error) error {
	if len(identities) == 0 {
		return disk.ReadFile(fsys, name, read)
	}

	return disk.ReadFile(fsys, name, func(r io.Reader) error {
		source := &watchedReader{Reader: r}
		decrypted, err := age.Decrypt(source, identities...)
		if err == nil {
			content := &watchedReader{Reader: decrypted}
			if err = read(content); content.failure == nil {
				return err
			}
		}

		// A failure of the disk or the store must not be reported as a failure to decrypt.
		if source.failure != nil {
			return source.failure
		}
		return errUndecryptable // the errors of age can quote the file
	})
}

// watchedReader remembers its failure, which the code that reads from it may take for something else.
type watchedReader struct {
	io.Reader
	failure error
}

func (r *watchedReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	if err != nil && err != io.EOF {
		r.failure = err
	}
	return n, err
}

// encrypt passes the callback a writer that encrypts to w.
func encrypt(w io.Writer, recipients []age.Recipient, write func(io.Writer) error) error {
	encrypting, err := age.Encrypt(w, recipients...)
	if err != nil {
		return err
	}
	if err := write(encrypting); err != nil {
		return err
	}
	return encrypting.Close()
}

// checkEncrypted decrypts a data file, and compares it with the manifest's hash. Like check, it returns fs.ErrNotExist
// if the file is missing, and ErrDamaged if it is damaged.
func checkEncrypted(fsys disk.FS, name string, identities []age.Identity, f segments.FileMeta, p *progress) error {
	err := readFile(fsys, path.Join(dataDir, name), identities, func(r io.Reader) error {
		return copyChecked(io.Discard, f, p, copyFrom(r))
	})
	return cmp.Or(p.ctx.Err(), asDamage(err))
}

// encryptedSize returns the size of a file that isn't empty, after its encryption. In the format of age, that is a
// header which depends on the recipients, and the payload with a tag for each chunk.
func encryptedSize(plainBytes int64, recipients []age.Recipient) (int64, error) {
	const chunkBytes, tagBytes = 64 << 10, 16

	var header strings.Builder
	_, err := age.Encrypt(&header, recipients...)
	chunks := (plainBytes + chunkBytes - 1) / chunkBytes
	return int64(header.Len()) + plainBytes + chunks*tagBytes, err
}

// receiveEncrypted encrypts the data file that read supplies, and checks it against f on the way. It also stores the
// checksum of the result, with which Take.Repair checks the file without a secret key.
func receiveEncrypted(
	fsys disk.FS, name string, recipients []age.Recipient, f segments.FileMeta, p *progress, read func(io.Writer) error,
) error {
	sum := sha256.New()
	err := disk.WriteFile(fsys, dataDir, name, func(w io.Writer) error {
		return encrypt(io.MultiWriter(w, sum), recipients, func(w io.Writer) error { return copyChecked(w, f, p, read) })
	})
	if err != nil {
		return err
	}
	return disk.WriteBytes(fsys, dataDir, name+sumSuffix, sumLine(sum, name))
}

// sumLine returns what sha256sum prints for a file.
func sumLine(sum hash.Hash, name string) []byte {
	return fmt.Appendf(nil, "%x  %s\n", sum.Sum(nil), name)
}

// maxHeaderBytes is more than the header of an encrypted file can have.
const maxHeaderBytes = 4 << 20

// checkSum is like check, for a file from receiveEncrypted. A file without its checksum counts as missing.
func checkSum(fsys disk.FS, name string, f segments.FileMeta, p *progress) error {
	var want []byte
	err := disk.ReadFile(fsys, path.Join(dataDir, name+sumSuffix), func(r io.Reader) (err error) {
		want, err = io.ReadAll(io.LimitReader(r, 1<<10))
		return err
	})

	sum := sha256.New()
	if err == nil {
		err = disk.ReadFile(fsys, path.Join(dataDir, name), func(r io.Reader) error {
			return copyFrom(r)(io.MultiWriter(&limit{2*f.Bytes + maxHeaderBytes}, sum, p))
		})
	}
	if err == nil && !bytes.Equal(sumLine(sum, name), want) {
		err = errors.New("its checksum doesn't match")
	}
	return cmp.Or(p.ctx.Err(), asDamage(err))
}

// asDamage turns the failure to read a file into ErrDamaged, unless the file is missing or its store has failed.
func asDamage(err error) error {
	if err == nil || errors.Is(err, fs.ErrNotExist) || errors.As(err, new(*objectStoreFailure)) {
		return err
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}
