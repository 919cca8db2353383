// Keeps one gesture from operating two controls. The first click or key press can replace the control under the pointer
// or move the focus, and the repetition would then operate a control that the user has not seen.

let firstClick = {};

function ignore(event) {
  event.preventDefault();
  event.stopImmediatePropagation();
}

/** Accept a repeated click only on the same, unchanged control, such as the "Next" button of a table. */
function checkClick(event) {
  const control = event.target.closest("a, button") ?? (event.target.localName === "dialog" ? event.target : null);
  const label = control?.textContent;
  if (event.detail === 1) firstClick = { control, label };
  else if (event.detail > 1 && control && (control !== firstClick.control || label !== firstClick.label)) ignore(event);
}

export function ignoreRepeatedInput() {
  addEventListener("click", checkClick, true);
  addEventListener("keydown", (event) => event.repeat && event.key === "Enter" && event.target.localName !== "textarea" && ignore(event), true);
}
