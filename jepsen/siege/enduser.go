package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"strings"

	"chorale/api"
	"chorale/internal/topic"
)

// This file has the attacks of an end user, who has signed up to an application and may read the costly messages. It
// has an account for each attack. Otherwise the first attack would take all calls that a user may have open.

// endUserAccounts is at least the number of endUserAttacks.
const endUserAccounts = 9

// userTokens creates an issuer, and returns a user token for each account.
func (f *fortress) userTokens(ctx context.Context) (tokens []string, err error) {
	issuer, err := f.token(ctx, "site", costlyFilter)
	if err != nil {
		return nil, err
	}

	for i := range endUserAccounts {
		target := fmt.Sprintf("https://%s/v1/user-tokens?user=eve%d&ttl=24h&subscribe=%s", f.Nodes[0].HTTP, i, costlyFilter)
		answer, err := request(ctx, f.tls, issuer, "POST", target, "")
		if err != nil {
			return nil, err
		}

		var issued struct{ Token string }
		if err := json.Unmarshal([]byte(answer), &issued); err != nil {
			return nil, err
		}
		tokens = append(tokens, issued.Token)
	}
	return tokens, nil
}

func endUserAttacks(p plan) []maneuver {
	used := 0
	account := func() string {
		used++
		return p.UserTokens[used-1]
	}

	var deep []string
	for i := range 1700 { // about as many as fit into the request of an end user
		deep = append(deep, fmt.Sprint("costly/", i, strings.Repeat("/x", topic.MaxLevels-2)))
	}
	deepRequest := encode(&api.SubscribeRequest{Filters: deep, UntilTip: true})
	deepTarget := "/v1/messages?until=tip&filter=" + strings.Join(deep[:750], "&filter=")

	feed := "/v1/messages?filter=" + costlyFilter
	search := feed + "&where=" + url.QueryEscape(`payload.matches("(?i)[`+strings.Repeat("B-\U0001e942", 84)+`]")`)
	batch := []byte(`{"topic":"costly/a","headers":[` + strings.Repeat("{},", 349_000) + "{}]}")
	large := encode(&api.SubscribeRequest{Filters: []string{strings.Repeat("\x01", 7<<20)}})
	read := func() []byte { return headers("POST", api.Messages_Read_FullMethodName, account()) }

	return withPauses([]maneuver{
		{"user: held-back positions", httpPort, 100, heldBack(forgedResume(account()))},
		{"user: held-back filters", httpPort, 100, heldBack(get(deepTarget, account()))},
		{"user: held-back searches", httpPort, 40, heldBack(get(search, account()))},
		{"user: held-back large values", httpPort, 100, heldBack(get("/v1/messages/"+largeTopic, account()))},
		{"user: held-back publishes", httpPort, 40, heldBack(post("/v1/messages", account(), len(batch), batch))},
		{"user: unread feeds", httpPort, 4, calls(240, 0, headers("GET", feed, account()), nil, true)},
		{"user: rapid reset", httpPort, 1, rapidReset(headers("GET", feed, account()), nil)},
		{"user: many filters", apiPort, 1, calls(endless, maxWindow, read(), deepRequest, true)},
		{"user: large requests", apiPort, 2, calls(40, maxWindow, read(), large, true)},
	})
}
