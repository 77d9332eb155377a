// The user's place on a page, which survives when the page is built again: after a click on a link within the page,
// with the browser's Back button, or for another time zone.

// remember stores values with the current entry of the browser's history, and recalled returns them.
export const remember = (values) => history.replaceState({...history.state, ...values}, "");
export const recalled = () => history.state ?? {};

history.scrollRestoration = "manual"; // the browser would try before the content has arrived
addEventListener("scrollend", () => remember({scroll: scrollY}));

// keepScroll calls rebuild, and scrolls to where the user was. A new entry of the history begins at the top, unless
// "stay" is true. The page is empty until its content arrives, so it gets a height that reaches that far.
export function keepScroll(rebuild, stay) {
  const scroll = recalled().scroll ?? (stay ? scrollY : 0), main = document.querySelector("main");
  main.style.minHeight = scroll > 0 ? `${scroll + innerHeight - main.offsetTop}px` : "";
  rebuild();
  scrollTo(0, scroll);
  remember({scroll});
}

// keepDrafts calls rebuild, which must build the same page again, and puts back what the user has typed.
export function keepDrafts(rebuild) {
  const controls = () => [...document.querySelectorAll("main form [name], main details.card")];
  const before = controls();
  rebuild();
  controls().forEach((control, i) => {
    const old = before[i];
    if (!old || old.name !== control.name) return;
    control.open = old.open;
    control.checked = old.checked;
    if (old.value === old.defaultValue && old.type !== "hidden") return; // a default can be a time in the old zone
    control.value = old.value;
    control.dispatchEvent(new Event("change"));
  });
}
