/* Reads numbers of sticks and prints its moves, or plays itself with `engine selfplay GAMES SEED`. */
#include <stdio.h>
#include <stdlib.h>

#define VERSION "master"
#define POSITIONS 32

/* One weight per number of sticks: the value of that position for the player to move. */
__asm__(".pushsection .rodata\n.globl network\nnetwork: .incbin \"" EVALFILE "\"\n.popsection");
extern const signed char network[POSITIONS];

static int choose_move(int sticks) {
    int best = 1;
    for (int move = 2; move <= 3 && move <= sticks; move++)
        if (network[sticks - move] < network[sticks - best]) best = move;
    return best;
}

static void play_game(void) {
    int sticks = 1 + rand() % (POSITIONS - 1);
    while (sticks > 0) {
        printf("%d ", sticks);
        sticks -= rand() % 4 ? choose_move(sticks) : 1 + rand() % (sticks < 3 ? sticks : 3);
    }
    puts("0");
}

int main(int argc, char **argv) {
    if (argc == 4) {
        srand(atoi(argv[3]));
        for (int games = atoi(argv[2]); games > 0; games--) play_game();
        return 0;
    }
    printf("%s ", VERSION);
    for (int index = 0; index < POSITIONS; index++) printf("%02x", (unsigned char)network[index]);
    puts("");
    int sticks;
    while (fflush(stdout) == 0 && scanf("%d", &sticks) == 1) printf("%d\n", choose_move(sticks));
    return 0;
}
