"""The rules of Connect Four. A position is the list of columns played so far."""

ROWS, COLUMNS = 6, 7

#: Every line of four cells. Cell 0 is at the bottom left, and cells are numbered row by row.
LINES = [
    tuple((row + step * up) * COLUMNS + column + step * right for step in range(4))
    for up, right in ((0, 1), (1, 0), (1, 1), (1, -1))
    for row in range(ROWS - 3 * up)
    for column in range(COLUMNS)
    if 0 <= column + 3 * right < COLUMNS
]


def build_board(moves: list[int]) -> list[int]:
    """Return the cells after the moves: 0 if a cell is empty, otherwise the player (1 or 2) whose disc it holds."""
    cells, heights = [0] * (ROWS * COLUMNS), [0] * COLUMNS
    for number, column in enumerate(moves):
        cells[heights[column] * COLUMNS + column] = number % 2 + 1
        heights[column] += 1
    return cells


def find_winner(moves: list[int]) -> int:
    """Return the player who has four in a row, or 0 if neither has."""
    cells = build_board(moves)
    return next((cells[a] for a, b, c, d in LINES if 0 != cells[a] == cells[b] == cells[c] == cells[d]), 0)


def legal_moves(moves: list[int]) -> list[int]:
    """Return the columns that can be played, or an empty list if the game is over."""
    return [] if find_winner(moves) else [column for column in range(COLUMNS) if moves.count(column) < ROWS]
