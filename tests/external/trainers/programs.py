"""Small training programs that use real trainers. Usage: python programs.py NAME OUT

Each writes the losses that its trainer reported to expected.json in the working directory, by curve name.
The validation targets have the opposite sign, so a mixed curve cannot go unnoticed.
"""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import torch

Curves = dict[str, list[float]]
FEATURES = torch.linspace(-1, 1, 64).reshape(32, 2)
TRAIN, VALIDATION = ([{"x": x, "labels": sign * x.sum()} for x in FEATURES] for sign in (3, -3))


class Regression(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.layer = torch.nn.Linear(2, 1)

    def forward(self, x: torch.Tensor, labels: torch.Tensor) -> dict[str, torch.Tensor]:
        return {"loss": torch.nn.functional.mse_loss(self.layer(x).squeeze(-1), labels)}


def summary_writer(out: str) -> Curves:
    from torch.utils.tensorboard import SummaryWriter

    with SummaryWriter(out) as writer:
        for step in range(4):
            writer.add_scalar("Loss/train", 1 / (step + 1), step)
            writer.add_scalar("Loss/val", 2.0 + step, step, new_style=True)
            writer.add_scalar("double_loss", 3.0 + step, step, new_style=True, double_precision=True)
            writer.add_scalars("policy_loss", {"train": 4.0 + step, "val": 5.0 + step}, step)
            writer.add_scalar("accuracy", 0.5, step)
            writer.add_histogram("loss_per_sample", FEATURES, step)
            writer.add_text("loss_notes", "x" * 100_000, step)
    starts = {"loss/val": 2.0, "double_loss": 3.0, "policy_loss/train": 4.0, "policy_loss/val": 5.0}
    curves = {name: [start + step for step in range(4)] for name, start in starts.items()}
    return curves | {"loss/train": [1 / (step + 1) for step in range(4)], "accuracy": [0.5] * 4}


def lightning_csv(out: str) -> Curves:
    import lightning
    from lightning.pytorch.loggers import CSVLogger

    curves: Curves = {"train_loss": [], "val_loss": []}

    class Module(lightning.LightningModule):
        def __init__(self) -> None:
            super().__init__()
            self.model = Regression()

        def report(self, name: str, batch: dict[str, torch.Tensor]) -> Any:
            loss = self.model(**batch)["loss"]
            self.log(name, loss, prog_bar=True)
            curves[name].append(loss.item())
            return loss

        def training_step(self, batch: dict[str, torch.Tensor]) -> Any:
            return self.report("train_loss", batch)

        def validation_step(self, batch: dict[str, torch.Tensor]) -> None:
            self.report("val_loss", batch)

        def configure_optimizers(self) -> torch.optim.Optimizer:
            return torch.optim.SGD(self.parameters(), lr=0.05)

    logger = CSVLogger(out, flush_logs_every_n_steps=1)
    trainer = lightning.Trainer(
        max_epochs=3, logger=logger, log_every_n_steps=1, num_sanity_val_steps=0, accelerator="cpu"
    )
    trainer.fit(Module(), torch.utils.data.DataLoader(TRAIN, 8), torch.utils.data.DataLoader(VALIDATION, 32))
    return curves


def hugging_face(out: str, report_to: str = "none", names: tuple[str, str] = ("loss", "eval_loss")) -> Curves:
    from transformers import Trainer, TrainingArguments

    arguments = TrainingArguments(
        out, num_train_epochs=3, logging_steps=2, eval_strategy="epoch", learning_rate=0.05, report_to=report_to,
        use_cpu=True,
    )  # fmt: skip
    trainer = Trainer(Regression(), arguments, train_dataset=TRAIN, eval_dataset=VALIDATION)
    trainer.train()
    history = trainer.state.log_history
    return {
        name: [row[key] for row in history if key in row]
        for name, key in zip(names, ("loss", "eval_loss"), strict=True)
    }


def hugging_face_tensorboard(out: str) -> Curves:
    return hugging_face(out, "tensorboard", ("train/loss", "eval/loss"))


if __name__ == "__main__":
    torch.manual_seed(1)
    Path("expected.json").write_text(json.dumps(globals()[sys.argv[1]](sys.argv[2])))
