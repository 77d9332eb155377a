package servicetest

import (
	"time"

	"chorale/api"
)

// This file says who may make each call, independently of the service's own table. Tests make each call as each
// caller, and compare. For example, "noa" allows only a node, an administrator of ** and an administrator of a/**.

// Each caller has a letter. The requests in the table below are about the subtree a/**.
//
//	n  node certificate   o  admin **       a  admin a/**          b  admin b/**
//	p  publish a/**       s  subscribe a/** c  the same, by certificate
//	r  operate
//
// These have no valid credentials:
//
//	0  nothing   1  wrong token   2  revoked token   3  expired token   4  certificate without rights
const (
	AnyToken        = "noabpscr"
	Unauthenticated = "01234"
	// Callers has all letters, in the order in which they must make a call: b comes before the rules have changed.
	Callers = Unauthenticated + "cspbraon"
)

// Tokens returns the requests that create the tokens of the callers. Each token is named after its letter.
func Tokens() map[rune]*api.CreateTokenRequest {
	a, everything := []string{"a/**"}, &api.Rights{Admin: []string{"**"}}
	all := map[rune]*api.CreateTokenRequest{
		'o': {Rights: everything},
		'a': {Rights: &api.Rights{Admin: a}},
		'b': {Rights: &api.Rights{Admin: []string{"b/**"}}},
		'p': {Rights: &api.Rights{Publish: a}},
		's': {Rights: &api.Rights{Subscribe: a}},
		'c': {Rights: &api.Rights{Subscribe: a}, Certificate: true},
		'r': {Rights: &api.Rights{Operate: true}},
		'1': {Rights: everything},
		'2': {Rights: everything},
		'3': {Rights: everything, Ttl: api.Duration(time.Nanosecond)},
	}
	for letter, q := range all {
		q.Name = string(letter)
	}
	return all
}

// Rights says who may make each call. Requests that would disturb the cluster are invalid on purpose.
var Rights = map[string]struct {
	Allowed string // the letters of the callers
	Request string // as JSON
	Audited bool
}{
	"Publish":              {Allowed: "noap"}, // a batch for a/x
	"Subscribe":            {"noasc", `{"filters":["a/**"]}`, false},
	"Explain":              {"noasc", `{"filters":["a/**"]}`, false},
	"ListTopics":           {"noasc", `{"filters":["a/**"]}`, false},
	"GetStatus":            {Allowed: AnyToken},
	"ReportHandled":        {Allowed: AnyToken},
	"CatchUp":              {Allowed: AnyToken},
	"GetProducer":          {Allowed: AnyToken},
	"OpenProducer":         {"noabp", `{"producer_id":"AQAAAAAAAAAAAAAAAAAAAA==","instance":1}`, false},
	"GetCheckpoint":        {"noasc", `{"topic":"a/x"}`, false},
	"Send":                 {"noap", `{"messages":[{"topic":"a/x"}]}`, false},
	"Read":                 {"noasc", `{"filters":["a/**"]}`, false},
	"Get":                  {"noasc", `{"topic":"a/x"}`, false},
	"Load":                 {"noasc", `{"topic":"a/x"}`, false},
	"LoadMany":             {"noasc", `{"loads":[{"topic":"a/x"}]}`, false},
	"CreateGroup":          {"noa", `{"name":"a/g","filters":["a/**"]}`, false},
	"JoinGroup":            {"noa", `{"group":{"name":"a/g","filters":["a/**"]}}`, false},
	"Commit":               {"noap", `{"group":"a/none"}`, false},
	"GetGroup":             {"noapscr", `{"name":"a/none"}`, false},
	"ListGroups":           {Allowed: AnyToken},
	"SeekGroup":            {"noa", `{"name":"a/none","filters":["a/**"]}`, true},
	"PreviewSkip":          {"noap", `{"name":"a/none"}`, false},
	"SkipInGroup":          {"noap", `{"name":"a/none","seq":1}`, true},
	"PreviewSeek":          {"noa", `{"name":"a/none","filters":["a/**"],"start":{}}`, false},
	"ListDeadLetters":      {"noap", `{"group":"a/none"}`, false},
	"RetryDeadLetters":     {"noap", `{"group":"a/none"}`, true},
	"DropDeadLetters":      {"noap", `{"group":"a/none"}`, true},
	"DeleteGroup":          {"noap", `{"name":"a/none"}`, true},
	"GetRetention":         {Allowed: AnyToken},
	"PreviewRetention":     {"noa", `{"policy":{"filter":"a/x","max_bytes":1}}`, false},
	"SetRetention":         {"noa", `{"policy":{"filter":"a/x","max_bytes":1e9}}`, true},
	"PreviewDeletion":      {"noa", `{"filter":"a/none"}`, false},
	"PreviewRemoval":       {"noap", `{"group":"a/none"}`, false},
	"Delete":               {"noa", `{"filter":"a/none"}`, true},
	"ListErasures":         {"noabr", `{}`, false},
	"BeginErasures":        {"nor", `{}`, true},
	"RecordBackup":         {"no", `{}`, true},
	"CreateToken":          {"noa", `{"name":"x","rights":{"publish":["a/x"]}}`, true},
	"IssueUserToken":       {"oas", `{"user":"u","subscribe":["a/x"]}`, false},
	"RotateToken":          {"noab", `{"name":"nobody"}`, true},
	"RenewToken":           {"noab", `{"name":"nobody"}`, true},
	"RevokeToken":          {"noab", `{"name":"nobody"}`, true},
	"SetQuota":             {"noa", `{"subtree":"a/x/**"}`, true},
	"ListTokens":           {Allowed: AnyToken},
	"ListQuotas":           {Allowed: AnyToken},
	"Init":                 {Allowed: "no"},
	"ListMembers":          {Allowed: AnyToken},
	"VerifyFiles":          {Allowed: "nor"},
	"CheckObjects":         {"nor", "", true},
	"ChangeMember":         {"nor", "", true},
	"Drain":                {"nor", "", true},
	"TransferLeadership":   {"nor", `{"node_id":"nobody"}`, true},
	"ReadState":            {"no", "", true},
	"ChangeSettings":       {"nor", "", true},
	"GetCaller":            {Allowed: AnyToken},
	"GetOverview":          {Allowed: AnyToken},
	"ListSubscriptions":    {Allowed: AnyToken},
	"ListTenants":          {Allowed: "nor"},
	"BrowseTopics":         {"noasc", `{"prefix":"a"}`, false},
	"GetLayout":            {Allowed: "nor"},
	"ReadFile":             {Allowed: "no"},
	"RevokeCertificates":   {"nor", `{"node_id":"nobody"}`, true},
	"ReinstateCertificate": {"no", "", true},
	"ListCertificates":     {Allowed: "nor"},
	"RecordCertificate":    {Allowed: "n"},
	"FetchFile":            {Allowed: "n"},
	"Join":                 {Allowed: "n"},
	"GetHealth":            {Allowed: "n"},
	"GetEnd":               {Allowed: "n"},
	"Audit":                {Allowed: "n"},
}
