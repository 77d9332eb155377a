package main

import (
	"bytes"
	"fmt"
	"path"
	"path/filepath"
	"strings"

	"github.com/goreleaser/nfpm/v2"
	"github.com/goreleaser/nfpm/v2/deb"
	"github.com/goreleaser/nfpm/v2/files"
	"github.com/goreleaser/nfpm/v2/rpm"
)

// This file builds the Debian and RPM packages with the library nfpm. They have the files of an archive, at the paths
// that each distribution expects, and those that packagingFile lists.

// packagingFile lists the unit, the configuration and the scripts. Its paths start at the root of the repository.
const packagingFile = "deploy/packaging/nfpm.yaml"

const description = summary + `
Chorale keeps messages in one total order, on a tree of topics, and replicates
them with Raft. This package has the server, the command line, a systemd unit,
and a tool that injects faults.`

func debPackage(p *project, b *binary) (file, error) { return linuxPackage(p, b, "deb", deb.Default) }

func rpmPackage(p *project, b *binary) (file, error) {
	return linuxPackage(p, b, "rpm", rpm.DefaultRPM)
}

func linuxPackage(p *project, b *binary, format string, packager nfpm.Packager) (file, error) {
	info, err := p.packageInfo(format)
	if err != nil {
		return file{}, err
	}
	info.Arch = b.arch

	contents, err := p.contents(b)
	if err != nil {
		return file{}, err
	}

	// nfpm reads the contents of a package from the disk.
	stage := filepath.Join(p.tmp, format+"-"+b.arch)
	for _, f := range contents {
		f, kind := installed(f, format)
		if err := f.writeTo(stage); err != nil {
			return file{}, err
		}
		info.Contents = append(info.Contents, &files.Content{
			Source: filepath.Join(stage, f.name), Destination: f.name, Type: kind,
			FileInfo: &files.ContentFileInfo{Mode: f.perm()},
		})
	}
	info.Contents = withDirectories(info.Contents)

	// The version of a release candidate has a tilde, which some download sites change in the name of a file.
	name := strings.ReplaceAll(packager.ConventionalFileName(nfpm.WithDefaults(info)), "~", "-")
	var buf bytes.Buffer
	if err := packager.Package(info, &buf); err != nil {
		return file{}, fmt.Errorf("%s: %w", name, err)
	}
	return file{name: name, data: buf.Bytes()}, nil
}

// withDirectories adds the directories that belong to Chorale alone. Otherwise rpm would leave them behind.
func withDirectories(contents files.Contents) files.Contents {
	for _, c := range contents {
		for dir := path.Dir(c.Destination); strings.Contains(dir+"/", "/chorale/"); dir = path.Dir(dir) {
			if !contents.ContainsDestination(dir) {
				contents = append(contents, &files.Content{Destination: dir, Type: files.TypeDir})
			}
		}
	}
	return contents
}

// packageInfo reads packagingFile and adds the metadata.
func (p *project) packageInfo(format string) (*nfpm.Info, error) {
	text, err := p.read(packagingFile)
	if err != nil {
		return nil, err
	}
	config, err := nfpm.ParseWithEnvMapping(bytes.NewReader(text), func(string) string { return "" })
	if err != nil {
		return nil, fmt.Errorf("%s: %w", packagingFile, err)
	}
	info, err := config.Get(format)
	if err != nil {
		return nil, err
	}

	info.Name = "chorale"
	info.Version = p.version
	info.Prerelease = ""
	info.MTime = p.time
	info.Description = description
	info.Section = "net"
	info.Priority = "optional"
	info.Maintainer = p.Maintainer
	info.Homepage = p.homepage()
	info.License = p.spdx()
	info.RPM.Summary = summary
	info.RPM.BuildHost = "localhost" // the real name would make builds differ
	info.DisableGlobbing = true      // the path of the checkout may have special characters

	for _, c := range info.Contents {
		if c.Source == "" || c.Type == files.TypeSymlink {
			continue
		}
		if c.FileInfo == nil || c.FileInfo.Mode == 0 {
			return nil, fmt.Errorf("%s: the mode of %s would depend on the umask. Set file_info.mode",
				packagingFile, c.Destination)
		}
		c.Source = filepath.Join(p.root, c.Source)
	}

	for _, script := range []*string{
		&info.Scripts.PreInstall, &info.Scripts.PostInstall, &info.Scripts.PreRemove, &info.Scripts.PostRemove,
		&info.RPM.Scripts.PreTrans, &info.RPM.Scripts.PostTrans,
	} {
		if *script != "" {
			*script = filepath.Join(p.root, *script)
		}
	}
	return info, nil
}

// installed returns a file of an archive as a package installs it, and nfpm's type for it.
func installed(f file, format string) (_ file, kind string) {
	switch isRPM := format == "rpm"; {
	case f.name == "chorale" || f.name == "chorale-chaos":
		f.name = "/usr/bin/" + f.name
	case strings.HasPrefix(f.name, "man/"):
		f.name, f.data = "/usr/share/man/man1/"+path.Base(f.name)+".gz", compress(f.data)
	case f.name == bashCompletion:
		f.name = "/usr/share/bash-completion/completions/chorale"
	case f.name == fishCompletion:
		f.name = "/usr/share/fish/vendor_completions.d/chorale.fish"
	case f.name == zshCompletion && isRPM:
		f.name = "/usr/share/zsh/site-functions/_chorale"
	case f.name == zshCompletion:
		f.name = "/usr/share/zsh/vendor-completions/_chorale"
	case isRPM && (f.name == "LICENSE" || f.name == noticesFile):
		f.name, kind = "/usr/share/licenses/chorale/"+f.name, files.TypeRPMLicense
	case isRPM:
		f.name, kind = "/usr/share/doc/chorale/"+f.name, files.TypeRPMDoc
	case f.name == "LICENSE":
		f.name = "/usr/share/doc/chorale/copyright"
	default:
		f.name = "/usr/share/doc/chorale/" + f.name
	}
	return f, kind
}
