package browsertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"chorale/client"
	"chorale/internal/must"

	"github.com/go-rod/rod/lib/input"
)

// seeColumn waits until the lists of messages have exactly these values in a column.
func (b *browser) seeColumn(class string, want ...string) {
	b.t.Helper()
	b.until(fmt.Sprintf("%.200q in the column %s", want, class), func() bool {
		var got []string
		must.OK(b.t, b.MustEval(`(c) => [...document.querySelectorAll(".messages summary ." + c)].map((e) => e.textContent)`,
			class).Unmarshal(&got))
		return slices.Equal(got, want)
	})
}

func (v visit) search(t *testing.T) {
	const awkward = `A.B\ (` + markup
	var newestFirst []string
	for i := range 250 {
		payload := fmt.Sprintf(`{"total":%d}`, i)
		v.send(t, fmt.Sprint("find/", i%7), payload)
		newestFirst = slices.Insert(newestFirst, 0, payload)
	}
	must.OK(t, v.publisher.Flush(t.Context()))
	v.open("messages", "filter", "find/**")
	for _, shown := range []int{30, 130, 230} {
		v.seeColumn("preview", newestFirst[:shown]...)
		v.click("Read older")
	}
	v.seeColumn("preview", newestFirst...)

	search := func(kind, text string) {
		v.control("Search for").MustSelect(kind)
		v.set("search", text)
		v.press(input.Enter)
	}
	v.publish(t, "find/text", "1 "+awkward, client.Header{Key: markup, Value: []byte("a=b")})
	v.publish(t, "find/text", `2 axb\ (`+markup, client.Header{Key: markup, Value: []byte("other")})
	search("Text", `a.b\ ("'`)
	v.seeColumn("preview", "1 "+awkward)
	v.publish(t, "find/text", "no match")
	v.publish(t, "find/text", "3 "+awkward)
	v.seeColumn("preview", "3 "+awkward, "1 "+awkward)
	v.seeMarkup(".listing")
	v.publish(t, "find/paid", "paid", client.Header{Key: "type", Value: []byte("a=" + markup)})
	v.publish(t, "find/paid", "open", client.Header{Key: "type", Value: []byte("a")})
	search("header", "type=a="+markup)
	v.seeColumn("preview", "paid")
	search("header", "type")
	v.seeColumn("preview", "open", "paid")
	search("CEL", "json.totl > 0")
	v.click("Leave such messages out") // some payloads aren't JSON
	v.see(".listing .notice", "no such key: totl")
	search("CEL", "json.total >")
	v.see("[role=alert]", "Column 13 of the condition")
	v.control("Start").MustSelect("The beginning")
	search("CEL", "json.total >= 248")
	v.seeColumn("preview", newestFirst[1], newestFirst[0])
	v.audit("search")
	v.checkExport(t, 2)
}

func (v visit) past(t *testing.T) {
	v.publish(t, "past/b", "b1")
	v.publish(t, "past/"+markup, "m1")
	v.open("topics", "prefix", "past") // this takes some milliseconds, which is the resolution of the slider
	v.see(".tiles", "Topics 2")
	v.publish(t, "past/b", "b2")
	stored := v.latest(t, "past/b").Time
	between := stored.Add(time.Millisecond)
	v.open("topics", "prefix", "past")
	v.see(".tiles", "Messages published 3")
	v.publish(t, "past/b", "b3")
	v.publish(t, "past/c", "c1")

	v.open("topics", "prefix", "past")
	v.see(".slider", "20")
	v.MustElement("#moment").MustType(input.Home)
	v.see("main", "State at")
	v.see(".messages", "past/b b1")
	v.press(input.End) // the slider has kept the focus
	v.see(".tiles", "Topics 3")

	// The console shows the time of a message without its microseconds. That time must include the message.
	v.open("topics", "prefix", "past", "at", stored.Truncate(time.Millisecond).UTC().Format(time.RFC3339Nano))
	v.see("main", "State at")
	v.MustElement("#travel").MustClick()
	v.seeColumn("preview", "m1", "b2")

	v.open("topics", "prefix", "past", "at", between.UTC().Format(time.RFC3339Nano))
	v.seeColumn("preview", "m1", "b2")
	v.seeMarkup(".messages")
	v.audit("past")
	v.checkExport(t, 2)
	v.click("Changes since")
	v.seeColumn("topic", "past/b", "new past/c")
	v.seeColumn("preview", "b3", "c1")
	v.set("search", "T/C")
	v.press(input.Enter)
	v.seeColumn("preview", "c1")
}

func (v visit) deletion(t *testing.T) {
	top := "gone/" + markup
	for _, name := range []string{top + "/a", top + "/b", top + "/b", "gone/kept", "gone/erased"} {
		v.publish(t, name, "x")
	}
	exists := func(name string) bool {
		_, err := v.client.Get(t.Context(), name, client.GetOptions{})
		if !errors.Is(err, client.ErrNoMessage) {
			must.OK(t, err)
		}
		return err == nil
	}
	v.open("topics", "prefix", top)
	v.click("Delete them")
	v.ask("Preview", "This deletes 2 topics with 3 messages...stay on disk")
	v.seeMarkup("dialog")
	v.audit("deletion")
	if !exists(top+"/a") || v.MustHas("dialog .danger:enabled") {
		t.Error("the dialog doesn't wait for the confirmation")
	}
	v.fill("Type delete", "delete")
	v.press(input.Enter)
	v.see("dialog", "Deleted 2 topics")
	if exists(top+"/a") || !exists("gone/kept") {
		t.Error("the wrong topics were deleted")
	}

	v.open("messages", "filter", "gone/erased")
	v.click("Delete this topic")
	v.click("Erase the bytes")
	v.ask("Preview", "This deletes 1 topic...Existing backups keep them")
	v.fill("Type erase", "erase")
	v.press(input.Enter)
	v.see("dialog", "This is erasure 1")
	v.click("Close")
	v.see("tbody", "Erasure 1 Done") // the first batch doesn't wait
	group := client.GroupOptions{Name: top, Filters: []string{"gone/**"}, Deletions: true}
	err := v.client.JoinGroup(t.Context(), group, func(context.Context, *client.Lease) error { return nil })
	must.OK(t, err)
	v.fill("Filter", top+"/**")
	v.ask("Preview", "This erases only what was deleted earlier")
	v.fill("Type erase", "erase")
	v.press(input.Enter)
	v.click("Close")
	v.see("tbody", "Erasure 2 gone/...Waiting It begins at")
	v.seeMarkup("tbody")
	v.audit("erasure")
	v.ask("Begin now", "carries out 1 erasure")
	v.click("Begin")
	v.click("Close")
	v.see("tbody", "Erasure 2...Awaiting...The group gone/...is awaited until")
	v.seeMarkup("tbody")
	v.audit("erasure-awaiting")
}
