// The Recovery page: what a new subscription would cost.

import {card, h, link} from "./dom.js";
import {explanation} from "./explain.js";
import {startForm, subtreeHint} from "./start.js";

export function recoveryPage({parameters, caller, signal}) {
  const {filter, from = "first"} = parameters;
  return [
    card("What would a recovery cost?", "The node estimates this from its indexes, without reading the messages.",
      startForm({page: "recovery", action: "Explain", filter: filter ?? caller.readable[0], from}),
      subtreeHint("recovery", parameters, signal), filter && explanation({filter, from}, signal)),
    h("p.about", "To see which clients are catching up now, open ", h("a", {href: link("consumers")}, "Consumers"),
      "."),
  ];
}
